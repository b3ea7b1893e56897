// Command blixard-lint reports habits that make Go hard to read, and for which golangci-lint has no linter:
//
//	a && b || c               && and || without parentheses
//	if v.x = f(); v.x > 0 {   an assignment to a field or an element in the head of an if or a switch
//	a, b = x, y               an assignment of several values that is not a swap
//
// The arguments are Go files, for any platform. Generated files are skipped. The exit code is 1 if a file has such a
// habit, and 2 if a file can't be parsed. scripts/lint runs the command.
package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"slices"
)

const (
	mixedOperators = "&& and || without parentheses: name the condition, or give each reason its own if"
	storeInHead    = "the head of an if or a switch assigns a field or an element: make that a statement of its own"
	severalValues  = "an assignment of several values: give each its own statement"
)

// A finding is one occurrence of a habit.
type finding struct {
	pos     token.Pos
	message string
}

func main() {
	exitCode := 0
	files := token.NewFileSet()
	for _, path := range os.Args[1:] {
		file, err := parser.ParseFile(files, path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil {
			fmt.Fprintln(os.Stderr, "blixard-lint:", err)
			os.Exit(2)
		}

		for _, found := range check(file) {
			fmt.Printf("%s: %s\n", files.Position(found.pos), found.message)
			exitCode = 1
		}
	}
	os.Exit(exitCode)
}

// check returns the findings in a file, outer nodes first.
func check(file *ast.File) []finding {
	if ast.IsGenerated(file) {
		return nil
	}

	var findings []finding
	for node := range ast.Preorder(file) {
		if message := habitOf(node); message != "" {
			findings = append(findings, finding{node.Pos(), message})
		}
	}
	return findings
}

// habitOf returns the message for the habit that a node shows, or "".
func habitOf(node ast.Node) string {
	switch node := node.(type) {
	case *ast.BinaryExpr:
		if node.Op == token.LOR && (isBareAnd(node.X) || isBareAnd(node.Y)) {
			return mixedOperators
		}
	case *ast.AssignStmt:
		if len(node.Rhs) > 1 && !isSwap(node) {
			return severalValues
		}
	case *ast.ValueSpec:
		if len(node.Values) > 1 {
			return severalValues
		}
	case *ast.IfStmt:
		return habitOfHead(node.Init)
	case *ast.SwitchStmt:
		return habitOfHead(node.Init)
	case *ast.TypeSwitchStmt:
		return habitOfHead(node.Init)
	}
	return ""
}

// habitOfHead judges the statement before a condition. A statement that is not an assignment, such as a bare call,
// is left to gocritic's initClause.
func habitOfHead(init ast.Stmt) string {
	assignment, isAssignment := init.(*ast.AssignStmt)
	if !isAssignment {
		return ""
	}

	for _, target := range assignment.Lhs {
		if _, isVariable := target.(*ast.Ident); !isVariable {
			return storeInHead
		}
	}
	return ""
}

func isBareAnd(expr ast.Expr) bool {
	binary, isBinary := expr.(*ast.BinaryExpr)
	return isBinary && binary.Op == token.LAND
}

// isSwap reports whether an assignment only exchanges the values of its targets.
func isSwap(assignment *ast.AssignStmt) bool {
	return assignment.Tok == token.ASSIGN && slices.Equal(sortedTexts(assignment.Lhs), sortedTexts(assignment.Rhs))
}

func sortedTexts(exprs []ast.Expr) []string {
	var texts []string
	for _, expr := range exprs {
		texts = append(texts, types.ExprString(expr))
	}
	slices.Sort(texts)
	return texts
}
