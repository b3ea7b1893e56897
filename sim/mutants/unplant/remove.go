package main

import (
	"bytes"
	"errors"
	"go/ast"
	"go/format"
	"go/parser"
	"go/token"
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
	for {
		question := findOnCall(f.ast)
		if question == nil {
			break
		}
		next := f.foldFalse(question)
		if next == f.src {
			return nil, errors.New("a planted bug can't be removed: " + f.textOf(question))
		}
		if f, err = parseFile(next); err != nil {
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
func findOnCall(f *ast.File) (found *ast.CallExpr) {
	ast.Inspect(f, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok && found == nil {
			if s, ok := call.Fun.(*ast.SelectorExpr); ok && s.Sel.Name == "On" {
				if pkg, ok := s.X.(*ast.Ident); ok && pkg.Name == "mutant" {
					found = call
				}
			}
		}
		return found == nil
	})
	return found
}

// foldFalse returns the source with a call replaced by false, and the enclosing expressions and
// statement simplified.
func (f *file) foldFalse(question ast.Node) string {
	path, _ := astutil.PathEnclosingInterval(f.ast, question.Pos(), question.End())
	value := false
	for i := 0; i+1 < len(path); i++ {
		switch parent := path[i+1].(type) {
		case *ast.ParenExpr:
			continue
		case *ast.UnaryExpr:
			if parent.Op == token.NOT {
				value = !value
				continue
			}
		case *ast.BinaryExpr:
			if parent.Op != token.LAND && parent.Op != token.LOR {
				break
			}
			if value == (parent.Op == token.LOR) { // short circuit: false && x, true || x
				continue
			}
			return f.keepOperand(path[i+1:], parent, path[i])
		case *ast.IfStmt:
			if path[i] == parent.Cond {
				return f.decideIf(parent, value)
			}
		case *ast.CaseClause:
			return f.decideCase(path[i+1:], parent, path[i], value)
		case *ast.KeyValueExpr:
			if !value {
				return f.dropNode(parent)
			}
		}
		return f.replaceNode(path[i], map[bool]string{false: "false", true: "true"}[value])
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
	if paren, ok := path[1].(*ast.ParenExpr); ok {
		b, ok := kept.(*ast.BinaryExpr)
		if !ok || b.Op != token.LAND && b.Op != token.LOR {
			return f.replaceNode(paren, f.textOf(kept))
		}
	}
	return f.replaceNode(e, f.textOf(kept))
}

// blockText returns the statements of b without its braces.
func (f *file) blockText(b *ast.BlockStmt) string {
	return strings.TrimSpace(f.src[f.offsetOf(b.Lbrace)+1 : f.offsetOf(b.Rbrace)])
}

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
