package main

import (
	"fmt"
	"go/ast"
	"go/token"
	"go/types"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"golang.org/x/tools/go/packages"
)

// Kinds of changes. A sample has equally many of each, as far as possible.
const (
	condition = "condition" // negated, or replaced by true or false
	statement = "statement" // removed
	bound     = "bound"     // off by one
	field     = "field"     // replaced by the next one of the same type
	swap      = "swap"      // of two values of the same type
)

var kinds = []string{condition, statement, bound, field, swap}

// edit replaces the bytes from..to of a file by text.
type edit struct {
	from, to int
	text     string
}

// source is a file of a pure package.
type source struct {
	dir  string // of its package, from the root of the repository
	path string
	text string
	ast  *ast.File
	file *token.File
}

func (s *source) offsetOf(p token.Pos) int { return s.file.Offset(p) }

func (s *source) textOf(n ast.Node) string { return s.text[s.offsetOf(n.Pos()):s.offsetOf(n.End())] }

func (s *source) replaceNode(n ast.Node, text string) edit {
	return edit{s.offsetOf(n.Pos()), s.offsetOf(n.End()), text}
}

// change is one generated bug.
type change struct {
	kind   string
	source *source
	fn     *ast.FuncDecl
	// shown is the change for people; edits is what is compiled. They differ where the
	// shown one would leave a variable unused, which Go doesn't compile.
	shown, edits []edit
	// nth counts equal changes of one function, from 1.
	nth int
}

// firstLine returns the number of the first changed line.
func (c *change) firstLine() int {
	return c.source.file.Line(c.source.file.Pos(c.shown[0].from))
}

// statementOffset returns the start of the innermost statement of a block that contains the change.
func (c *change) statementOffset() (offset int) {
	from := c.edits[0].from
	to := c.edits[len(c.edits)-1].to
	ast.Inspect(c.fn.Body, func(n ast.Node) bool {
		var list []ast.Stmt
		switch n := n.(type) {
		case *ast.BlockStmt:
			list = n.List
		case *ast.CaseClause:
			list = n.Body
		}
		for _, s := range list {
			_, isCase := s.(*ast.CaseClause)
			if start := c.source.offsetOf(s.Pos()); !isCase && start <= from && to <= c.source.offsetOf(s.End()) {
				offset = start
			}
		}
		return true
	})
	return offset
}

// affectsWording reports whether a change is in the validation of specs, or in the arguments of a message.
func (c *change) affectsWording() bool {
	found := c.source.dir == "core/vmspec" || wordingFunction.MatchString(c.fn.Name.Name)
	from := c.shown[0].from
	to := c.shown[len(c.shown)-1].to
	ast.Inspect(c.fn.Body, func(n ast.Node) bool {
		if call, ok := n.(*ast.CallExpr); ok && c.source.offsetOf(call.Lparen) < from && to <= c.source.offsetOf(call.Rparen) {
			found = found || wordingCall.MatchString(c.source.textOf(call.Fun))
		}
		return !found
	})
	return found
}

var (
	wordingFunction = regexp.MustCompile(`^(?i:describe|explain|String$|Error$)`)
	wordingCall     = regexp.MustCompile(`^(text\.|describe\.|fmt\.Errorf|refuse)|\.(log|Log)\w*$`)
)

// functionName returns the name of a function with its receiver: (*State).place.
func functionName(s *source, fn *ast.FuncDecl) string {
	if fn.Recv == nil {
		return fn.Name.Name
	}
	t := s.textOf(fn.Recv.List[0].Type)
	if strings.HasPrefix(t, "*") {
		t = "(" + t + ")"
	}
	return t + "." + fn.Name.Name
}

// stableKey identifies a change as long as its function and the changed lines stay as they are:
// the package, the function, and the lines without and with the change.
func (c *change) stableKey() string {
	name := functionName(c.source, c.fn)
	if c.nth > 1 {
		name += "#" + strconv.Itoa(c.nth)
	}
	return c.source.dir + " " + name + "\n" + c.diffLines()
}

// diffLines returns the changed lines, each after - or +, without indentation.
func (c *change) diffLines() string {
	text := c.source.text
	from := c.shown[0].from
	to := 0
	for _, e := range c.shown {
		to = max(to, e.to)
	}
	from = strings.LastIndexByte(text[:from], '\n') + 1
	if i := strings.IndexByte(text[to:], '\n'); i >= 0 {
		to += i
	}
	var b strings.Builder
	write := func(sign, lines string) {
		for line := range strings.SplitSeq(lines, "\n") {
			if line = strings.TrimSpace(line); line != "" {
				fmt.Fprintf(&b, "%s %s\n", sign, line)
			}
		}
	}
	write("-", text[from:to])
	write("+", applyEdits(text, from, to, c.shown))
	return b.String()
}

// applyEdits returns the bytes from..to of text with the edits, which are in order.
func applyEdits(text string, from, to int, edits []edit) string {
	var b strings.Builder
	for _, e := range edits {
		b.WriteString(text[from:e.from])
		b.WriteString(e.text)
		from = e.to
	}
	b.WriteString(text[from:to])
	return b.String()
}

// finder collects the possible changes of one function.
type finder struct {
	info   *types.Info
	source *source
	fn     *ast.FuncDecl
	seen   map[ast.Expr]bool // conditions
	found  []*change
}

// findChanges returns every change that can be made to the functions of a package.
func findChanges(p *packages.Package, sources []*source) (all []*change) {
	for _, s := range sources {
		for _, d := range s.ast.Decls {
			fn, ok := d.(*ast.FuncDecl)
			if !ok || fn.Body == nil || fn.Name.Name == "init" || fn.Name.Name == "_" {
				continue
			}
			f := finder{info: p.TypesInfo, source: s, fn: fn, seen: map[ast.Expr]bool{}}
			ast.Inspect(fn.Body, f.visitNode)
			equal := map[string]int{}
			for _, c := range f.found {
				diff := c.diffLines()
				equal[diff]++
				c.nth = equal[diff]
			}
			all = append(all, f.found...)
		}
	}
	return all
}

func (f *finder) addChange(kind string, edits ...edit) { f.addShown(kind, edits, edits) }

func (f *finder) addShown(kind string, shown, edits []edit) {
	f.found = append(f.found, &change{kind: kind, source: f.source, fn: f.fn, shown: shown, edits: edits})
}

func (f *finder) visitNode(n ast.Node) bool {
	switch n := n.(type) {
	case *ast.IfStmt:
		f.mutateCondition(n.Cond, nil)
	case *ast.SwitchStmt:
		for _, s := range n.Body.List {
			for _, e := range s.(*ast.CaseClause).List {
				if n.Tag == nil {
					f.mutateCondition(e, nil)
				}
			}
		}
	case *ast.BlockStmt:
		f.removeStatements(n.List)
	case *ast.CaseClause:
		f.removeStatements(n.Body)
	case *ast.BinaryExpr:
		f.mutateBinary(n)
	case *ast.BasicLit:
		if i, err := strconv.Atoi(n.Value); err == nil && n.Kind == token.INT {
			f.addChange(bound, f.source.replaceNode(n, strconv.Itoa(i+1)))
		}
	case *ast.SelectorExpr:
		f.mutateSelector(n)
	case *ast.ReturnStmt:
		for _, e := range n.Results {
			if b, ok := ast.Unparen(e).(*ast.BinaryExpr); ok && f.isBool(b) {
				f.mutateCondition(e, nil)
			}
		}
		f.swapNeighbours(n.Results)
	case *ast.AssignStmt:
		f.swapNeighbours(n.Lhs)
	case *ast.CallExpr:
		f.swapNeighbours(n.Args)
	case *ast.CompositeLit:
		f.mutateLiteral(n)
	}
	return true
}

func (f *finder) isBool(e ast.Expr) bool {
	b, ok := f.info.TypeOf(e).Underlying().(*types.Basic)
	return ok && b.Info()&types.IsBoolean != 0
}

// mutateCondition negates and drops each operand of a condition. parent is the && or || of
// which e is an operand.
func (f *finder) mutateCondition(e ast.Expr, parent *ast.BinaryExpr) {
	if f.seen[e] {
		return
	}
	f.seen[e] = true
	leaf := ast.Unparen(e)
	if b, ok := leaf.(*ast.BinaryExpr); ok && (b.Op == token.LAND || b.Op == token.LOR) {
		f.mutateCondition(b.X, b)
		f.mutateCondition(b.Y, b)
		return
	}
	text := f.source.textOf(e)
	if u, ok := leaf.(*ast.UnaryExpr); ok && u.Op == token.NOT {
		f.addChange(condition, f.source.replaceNode(e, f.source.textOf(u.X)))
	} else if _, compares := leaf.(*ast.BinaryExpr); compares && leaf == e {
		f.addChange(condition, f.source.replaceNode(e, "!("+text+")"))
	} else {
		f.addChange(condition, f.source.replaceNode(e, "!"+text))
	}
	always := f.source.replaceNode(e, "("+text+" || true)")
	never := f.source.replaceNode(e, "("+text+" && false)")
	switch {
	case parent == nil:
		f.addShown(condition, []edit{f.source.replaceNode(e, "true")}, []edit{always})
		f.addShown(condition, []edit{f.source.replaceNode(e, "false")}, []edit{never})
	default:
		kept := parent.X
		if kept == e {
			kept = parent.Y
		}
		with := always
		if parent.Op == token.LOR {
			with = never
		}
		f.addShown(condition, []edit{f.source.replaceNode(parent, f.source.textOf(kept))}, []edit{with})
	}
}

// removeStatements removes each statement that declares nothing.
func (f *finder) removeStatements(list []ast.Stmt) {
	for i, s := range list {
		switch s := s.(type) {
		case *ast.ExprStmt, *ast.IncDecStmt, *ast.BranchStmt:
		case *ast.AssignStmt:
			if s.Tok == token.DEFINE {
				continue
			}
		case *ast.ReturnStmt:
			if len(s.Results) > 0 || i+1 < len(list) {
				continue
			}
		default:
			continue
		}
		f.addShown(statement, []edit{f.source.replaceNode(s, "")}, []edit{f.source.replaceNode(s, "if false { "+f.source.textOf(s)+" }")})
	}
}

var nextBound = map[token.Token]string{token.LSS: "<=", token.LEQ: "<", token.GTR: ">=", token.GEQ: ">"}

func (f *finder) mutateBinary(b *ast.BinaryExpr) {
	if b.Op == token.LAND || b.Op == token.LOR {
		f.mutateCondition(b, nil)
	}
	if op := nextBound[b.Op]; op != "" {
		at := f.source.offsetOf(b.OpPos)
		f.addChange(bound, edit{at, at + len(b.Op.String()), op})
	}
	if y, ok := b.Y.(*ast.BasicLit); ok && y.Value == "1" && (b.Op == token.ADD || b.Op == token.SUB) {
		f.addChange(bound, f.source.replaceNode(b, f.source.textOf(b.X)))
	}
}

// mutateSelector replaces a field, or the getter of one, by the next one of the same type.
func (f *finder) mutateSelector(n *ast.SelectorExpr) {
	s := f.info.Selections[n]
	if s == nil || s.Kind() == types.MethodExpr {
		return
	}
	name := n.Sel.Name
	getter := ""
	if s.Kind() == types.MethodVal {
		getter = "Get"
		var ok bool
		if name, ok = strings.CutPrefix(name, getter); !ok {
			return
		}
	}
	of := s.Recv()
	if p, ok := of.Underlying().(*types.Pointer); ok {
		of = p.Elem()
	}
	if next := nextField(of, name, nil); next != "" {
		f.addChange(field, f.source.replaceNode(n.Sel, getter+next))
	}
}

// nextField returns the next field of struct t with the same type as the named one, or else the
// previous one, or "". Fields in taken are skipped.
func nextField(t types.Type, name string, taken []string) string {
	s, ok := t.Underlying().(*types.Struct)
	if !ok {
		return ""
	}
	at := -1
	for i := range s.NumFields() {
		if s.Field(i).Name() == name {
			at = i
		}
	}
	if at < 0 {
		return ""
	}
	fits := func(i int) bool {
		v := s.Field(i)
		return types.Identical(v.Type(), s.Field(at).Type()) && v.Exported() == s.Field(at).Exported() && !slices.Contains(taken, v.Name())
	}
	for i := at + 1; i < s.NumFields(); i++ {
		if fits(i) {
			return s.Field(i).Name()
		}
	}
	for i := at - 1; i >= 0; i-- {
		if fits(i) {
			return s.Field(i).Name()
		}
	}
	return ""
}

// swapNeighbours exchanges neighbours of the same type.
func (f *finder) swapNeighbours(list []ast.Expr) {
	for i := 1; i < len(list); i++ {
		x := list[i-1]
		y := list[i]
		tx := f.info.TypeOf(x)
		ty := f.info.TypeOf(y)
		if tx == nil || ty == nil || !types.Identical(tx, ty) || f.source.textOf(x) == f.source.textOf(y) {
			continue
		}
		f.addChange(swap, f.source.replaceNode(x, f.source.textOf(y)), f.source.replaceNode(y, f.source.textOf(x)))
	}
}

// mutateLiteral replaces each key of a struct literal by a field of the same type, and swaps
// neighbouring values.
func (f *finder) mutateLiteral(n *ast.CompositeLit) {
	t := f.info.TypeOf(n)
	if p, ok := t.Underlying().(*types.Pointer); ok {
		t = p.Elem()
	}
	if _, ok := t.Underlying().(*types.Struct); !ok {
		return
	}
	var values []ast.Expr
	var names []string
	for _, e := range n.Elts {
		if pair, ok := e.(*ast.KeyValueExpr); ok {
			values = append(values, pair.Value)
			names = append(names, pair.Key.(*ast.Ident).Name)
		}
	}
	f.swapNeighbours(values)
	for _, e := range n.Elts {
		if pair, ok := e.(*ast.KeyValueExpr); ok {
			if next := nextField(t, pair.Key.(*ast.Ident).Name, names); next != "" {
				f.addChange(field, f.source.replaceNode(pair.Key, next))
			}
		}
	}
}
