package main

import (
	"bytes"
	"errors"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
	"strconv"
	"strings"

	"golang.org/x/tools/go/ast/astutil"
)

// file is a parsed file with its text.
type file struct {
	src  string
	fset *token.FileSet
	ast  *ast.File
}

func parseFile(src string) (*file, error) {
	f := &file{src: src, fset: token.NewFileSet()}
	var err error
	f.ast, err = parser.ParseFile(f.fset, "", src, parser.ParseComments)
	return f, err
}

func (f *file) offsetOf(p token.Pos) int { return f.fset.Position(p).Offset }

func (f *file) textOf(n ast.Node) string { return f.src[f.offsetOf(n.Pos()):f.offsetOf(n.End())] }

// replaceNode returns the source with other text in place of n.
func (f *file) replaceNode(n ast.Node, text string) string {
	return f.src[:f.offsetOf(n.Pos())] + text + f.src[f.offsetOf(n.End()):]
}

// dropNode returns the source without n, the comma behind it, and the line that they leave empty.
func (f *file) dropNode(n ast.Node) string {
	before := strings.TrimRight(f.src[:f.offsetOf(n.Pos())], " \t")
	after := strings.TrimPrefix(f.src[f.offsetOf(n.End()):], ",")
	if strings.HasSuffix(before, "\n") {
		after = strings.TrimPrefix(after, "\n")
	}
	return before + after
}

// removeBugs returns src without planted bugs, formatted.
func removeBugs(src []byte) ([]byte, error) {
	f, err := parseFile(string(src))
	if err != nil {
		return nil, err
	}
	imports := f.usedImports()

	// Each step edits the text, so the file is parsed again after it.
	for call := findOnCall(f.ast); call != nil; call = findOnCall(f.ast) {
		next := f.foldFalse(call)
		if next == f.src {
			return nil, errors.New("a planted bug can't be removed: " + f.textOf(call))
		}
		f, err = parseFile(next)
		if err != nil {
			return nil, err
		}
	}

	for _, path := range imports {
		if !astutil.UsesImport(f.ast, path) {
			astutil.DeleteImport(f.fset, f.ast, path)
		}
	}

	var out bytes.Buffer
	if err := format.Node(&out, f.fset, f.ast); err != nil {
		return nil, err
	}
	return format.Source(out.Bytes())
}

// findOnCall returns the first call of mutant.On, or nil.
func findOnCall(f *ast.File) *ast.CallExpr {
	for n := range ast.Preorder(f) {
		if call, ok := n.(*ast.CallExpr); ok && isMutantOn(call.Fun) {
			return call
		}
	}
	return nil
}

func isMutantOn(e ast.Expr) bool {
	selector, ok := e.(*ast.SelectorExpr)
	if !ok || selector.Sel.Name != "On" {
		return false
	}
	pkg, ok := selector.X.(*ast.Ident)
	return ok && pkg.Name == "mutant"
}

// isLogical reports whether e is an && or an ||.
func isLogical(e ast.Expr) bool {
	b, ok := e.(*ast.BinaryExpr)
	return ok && (b.Op == token.LAND || b.Op == token.LOR)
}

// foldFalse returns the source with a call replaced by false, and the enclosing expressions and
// statement simplified.
func (f *file) foldFalse(call ast.Node) string {
	// Walk outwards from the call for as long as the enclosing expression is constant too. value is that of path[0].
	path, _ := astutil.PathEnclosingInterval(f.ast, call.Pos(), call.End())
	value := false
	for ; len(path) > 1; path = path[1:] {
		constant := path[0]
		switch parent := path[1].(type) {
		case *ast.ParenExpr:
			continue
		case *ast.UnaryExpr:
			if parent.Op == token.NOT {
				value = !value
				continue
			}
		case *ast.BinaryExpr:
			shortCircuits := (parent.Op == token.LAND && !value) || (parent.Op == token.LOR && value)
			if shortCircuits {
				continue
			}
			if isLogical(parent) {
				return f.keepOperand(path[1:], parent, constant)
			}
		case *ast.IfStmt:
			if constant == parent.Cond {
				return f.decideIf(parent, value)
			}
		case *ast.CaseClause:
			return f.decideCase(path[1:], parent, constant, value)
		case *ast.KeyValueExpr:
			if !value {
				return f.dropNode(parent)
			}
		}

		// Nothing around the constant can be simplified.
		return f.replaceNode(constant, strconv.FormatBool(value))
	}
	return f.src
}

// keepOperand replaces the expression at the head of path by its other operand, and takes
// off parentheses that nothing needs any more.
func (f *file) keepOperand(path []ast.Node, e *ast.BinaryExpr, decided ast.Node) string {
	kept := e.X
	if kept == decided {
		kept = e.Y
	}
	if paren, ok := path[1].(*ast.ParenExpr); ok && !isLogical(kept) {
		return f.replaceNode(paren, f.textOf(kept))
	}
	return f.replaceNode(e, f.textOf(kept))
}

// blockText returns the statements of b without its braces.
func (f *file) blockText(b *ast.BlockStmt) string {
	return strings.TrimSpace(f.src[f.offsetOf(b.Lbrace)+1 : f.offsetOf(b.Rbrace)])
}

// decideIf replaces an if with a constant condition by the branch that it takes.
func (f *file) decideIf(s *ast.IfStmt, value bool) string {
	if value {
		return f.replaceNode(s, f.blockText(s.Body))
	}
	switch other := s.Else.(type) {
	case nil:
		return f.dropNode(s)
	case *ast.BlockStmt:
		return f.replaceNode(s, f.blockText(other))
	default:
		return f.replaceNode(s, f.textOf(other))
	}
}

// decideCase removes a false condition from a switch, or turns a true one into the default.
func (f *file) decideCase(path []ast.Node, c *ast.CaseClause, condition ast.Node, value bool) string {
	if value {
		return f.src[:f.offsetOf(c.Case)] + "default" + f.src[f.offsetOf(c.Colon):]
	}
	if len(c.List) > 1 {
		var kept []string
		for _, e := range c.List {
			if e != condition {
				kept = append(kept, f.textOf(e))
			}
		}
		return f.src[:f.offsetOf(c.List[0].Pos())] + strings.Join(kept, ", ") + f.src[f.offsetOf(c.Colon):]
	}
	if body, ok := path[1].(*ast.BlockStmt); ok && len(body.List) == 1 {
		return f.dropNode(path[2]) // the switch
	}
	return f.dropNode(c)
}

// usedImports returns the paths of the imports that the file uses, as far as their names tell.
func (f *file) usedImports() (paths []string) {
	for _, i := range f.ast.Imports {
		if path := strings.Trim(i.Path.Value, `"`); astutil.UsesImport(f.ast, path) {
			paths = append(paths, path)
		}
	}
	return paths
}
