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

	// Inspect visits outer blocks first, so the last match is the innermost.
	ast.Inspect(c.fn.Body, func(n ast.Node) bool {
		for _, stmt := range statementsOf(n) {
			if _, isCase := stmt.(*ast.CaseClause); isCase {
				continue
			}
			start := c.source.offsetOf(stmt.Pos())
			end := c.source.offsetOf(stmt.End())
			if start <= from && to <= end {
				offset = start
			}
		}
		return true
	})
	return offset
}

// statementsOf returns the statements of a block or a case, or nil.
func statementsOf(n ast.Node) []ast.Stmt {
	switch n := n.(type) {
	case *ast.BlockStmt:
		return n.List
	case *ast.CaseClause:
		return n.Body
	}
	return nil
}

// affectsWording reports whether a change is in the validation of specs, or in the arguments of a message.
func (c *change) affectsWording() bool {
	if c.source.dir == "core/vmspec" || wordingFunction.MatchString(c.fn.Name.Name) {
		return true
	}

	from := c.shown[0].from
	to := c.shown[len(c.shown)-1].to
	for n := range ast.Preorder(c.fn.Body) {
		call, ok := n.(*ast.CallExpr)
		if !ok {
			continue
		}
		isInArguments := c.source.offsetOf(call.Lparen) < from && to <= c.source.offsetOf(call.Rparen)
		if isInArguments && wordingCall.MatchString(c.source.textOf(call.Fun)) {
			return true
		}
	}
	return false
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

	// Extend the range to whole lines.
	from = strings.LastIndexByte(text[:from], '\n') + 1
	if i := strings.IndexByte(text[to:], '\n'); i >= 0 {
		to += i
	}

	var b strings.Builder
	write := func(sign, lines string) {
		for line := range strings.SplitSeq(lines, "\n") {
			line = strings.TrimSpace(line)
			if line != "" {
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
	for _, src := range sources {
		for _, decl := range src.ast.Decls {
			if fn, ok := decl.(*ast.FuncDecl); ok && canBeCopied(fn) {
				all = append(all, changesOf(fn, src, p.TypesInfo)...)
			}
		}
	}
	return all
}

// canBeCopied reports whether a function has a body, and a name by which it can be called.
func canBeCopied(fn *ast.FuncDecl) bool {
	return fn.Body != nil && fn.Name.Name != "init" && fn.Name.Name != "_"
}

// changesOf returns the changes of one function, and numbers those that look equal.
func changesOf(fn *ast.FuncDecl, src *source, info *types.Info) []*change {
	f := finder{info: info, source: src, fn: fn, seen: map[ast.Expr]bool{}}
	ast.Inspect(fn.Body, f.visitNode)

	equal := map[string]int{}
	for _, c := range f.found {
		diff := c.diffLines()
		equal[diff]++
		c.nth = equal[diff]
	}
	return f.found
}

// addChange adds a change that is compiled as it is shown.
func (f *finder) addChange(kind string, edits ...edit) {
	f.found = append(f.found, &change{kind: kind, source: f.source, fn: f.fn, shown: edits, edits: edits})
}

// addShown adds a change that is compiled in another form than it is shown.
func (f *finder) addShown(kind string, shown, compiled edit) {
	f.found = append(f.found, &change{kind: kind, source: f.source, fn: f.fn, shown: []edit{shown}, edits: []edit{compiled}})
}

func (f *finder) visitNode(n ast.Node) bool {
	if f.isMark(n) {
		return false
	}

	switch n := n.(type) {
	case *ast.IfStmt:
		f.mutateCondition(n.Cond, nil)
	case *ast.SwitchStmt:
		if n.Tag == nil {
			f.mutateCases(n.Body.List)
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

// isMark reports whether a node is a statement that calls package mark. No change of such a statement is a bug.
func (f *finder) isMark(n ast.Node) bool {
	_, isCall := n.(*ast.ExprStmt)
	return isCall && strings.HasPrefix(f.source.textOf(n), "mark.Reach")
}

// mutateCases changes the conditions of a switch without a tag.
func (f *finder) mutateCases(clauses []ast.Stmt) {
	for _, clause := range clauses {
		for _, e := range clause.(*ast.CaseClause).List {
			f.mutateCondition(e, nil)
		}
	}
}

func isLogical(op token.Token) bool { return op == token.LAND || op == token.LOR }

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

	if b, ok := ast.Unparen(e).(*ast.BinaryExpr); ok && isLogical(b.Op) {
		f.mutateCondition(b.X, b)
		f.mutateCondition(b.Y, b)
		return
	}
	f.addChange(condition, f.source.replaceNode(e, f.negate(e)))

	// The compiled forms keep the operand, so that its variables stay in use.
	text := f.source.textOf(e)
	always := f.source.replaceNode(e, "("+text+" || true)")
	never := f.source.replaceNode(e, "("+text+" && false)")
	if parent == nil {
		f.addShown(condition, f.source.replaceNode(e, "true"), always)
		f.addShown(condition, f.source.replaceNode(e, "false"), never)
		return
	}

	other := parent.X
	if other == e {
		other = parent.Y
	}
	neutral := always
	if parent.Op == token.LOR {
		neutral = never
	}
	f.addShown(condition, f.source.replaceNode(parent, f.source.textOf(other)), neutral)
}

// negate returns the text of the opposite of a condition.
func (f *finder) negate(e ast.Expr) string {
	if not, ok := ast.Unparen(e).(*ast.UnaryExpr); ok && not.Op == token.NOT {
		return f.source.textOf(not.X)
	}
	if _, needsParentheses := e.(*ast.BinaryExpr); needsParentheses {
		return "!(" + f.source.textOf(e) + ")"
	}
	return "!" + f.source.textOf(e)
}

// removeStatements removes each statement that declares nothing.
func (f *finder) removeStatements(list []ast.Stmt) {
	for i, stmt := range list {
		isLast := i == len(list)-1
		if isRemovable(stmt, isLast) && !f.isMark(stmt) {
			disabled := "if false { " + f.source.textOf(stmt) + " }"
			f.addShown(statement, f.source.replaceNode(stmt, ""), f.source.replaceNode(stmt, disabled))
		}
	}
}

func isRemovable(stmt ast.Stmt, isLast bool) bool {
	switch stmt := stmt.(type) {
	case *ast.ExprStmt, *ast.IncDecStmt, *ast.BranchStmt:
		return true
	case *ast.AssignStmt:
		return stmt.Tok != token.DEFINE
	case *ast.ReturnStmt:
		return len(stmt.Results) == 0 && isLast
	}
	return false
}

var nextBound = map[token.Token]string{token.LSS: "<=", token.LEQ: "<", token.GTR: ">=", token.GEQ: ">"}

func (f *finder) mutateBinary(b *ast.BinaryExpr) {
	if isLogical(b.Op) {
		f.mutateCondition(b, nil)
	}
	if op := nextBound[b.Op]; op != "" {
		at := f.source.offsetOf(b.OpPos)
		f.addChange(bound, edit{at, at + len(b.Op.String()), op})
	}

	// x+1 and x-1 become x.
	literal, ok := b.Y.(*ast.BasicLit)
	isOne := ok && literal.Value == "1"
	if isOne && (b.Op == token.ADD || b.Op == token.SUB) {
		f.addChange(bound, f.source.replaceNode(b, f.source.textOf(b.X)))
	}
}

// mutateSelector replaces a field, or the getter of one, by the next one of the same type.
func (f *finder) mutateSelector(n *ast.SelectorExpr) {
	selection := f.info.Selections[n]
	if selection == nil || selection.Kind() == types.MethodExpr {
		return
	}

	prefix := ""
	if selection.Kind() == types.MethodVal {
		prefix = "Get"
	}
	name, isFieldOrGetter := strings.CutPrefix(n.Sel.Name, prefix)
	if !isFieldOrGetter {
		return
	}

	if next := nextField(structOf(selection.Recv()), name, nil); next != "" {
		f.addChange(field, f.source.replaceNode(n.Sel, prefix+next))
	}
}

// structOf returns the struct that a type is or points to, or nil.
func structOf(t types.Type) *types.Struct {
	if pointer, ok := t.Underlying().(*types.Pointer); ok {
		t = pointer.Elem()
	}
	s, _ := t.Underlying().(*types.Struct)
	return s
}

// nextField returns the next field of a struct with the same type as the named one, or else the
// previous one, or "". Fields in taken are skipped. The struct may be nil.
func nextField(s *types.Struct, name string, taken []string) string {
	if s == nil {
		return ""
	}
	fields := slices.Collect(s.Fields())
	at := slices.IndexFunc(fields, func(v *types.Var) bool { return v.Name() == name })
	if at < 0 {
		return ""
	}

	named := fields[at]
	fits := func(other *types.Var) bool {
		isAlike := types.Identical(other.Type(), named.Type()) && other.Exported() == named.Exported()
		return isAlike && !slices.Contains(taken, other.Name())
	}
	for _, later := range fields[at+1:] {
		if fits(later) {
			return later.Name()
		}
	}
	for _, earlier := range slices.Backward(fields[:at]) {
		if fits(earlier) {
			return earlier.Name()
		}
	}
	return ""
}

// swapNeighbours exchanges neighbours of the same type.
func (f *finder) swapNeighbours(list []ast.Expr) {
	for i := 1; i < len(list); i++ {
		left := list[i-1]
		right := list[i]
		leftText := f.source.textOf(left)
		rightText := f.source.textOf(right)
		if f.haveSameType(left, right) && leftText != rightText {
			f.addChange(swap, f.source.replaceNode(left, rightText), f.source.replaceNode(right, leftText))
		}
	}
}

func (f *finder) haveSameType(a, b ast.Expr) bool {
	typeA := f.info.TypeOf(a)
	typeB := f.info.TypeOf(b)
	return typeA != nil && typeB != nil && types.Identical(typeA, typeB)
}

// mutateLiteral replaces each key of a struct literal by a field of the same type, and swaps
// neighbouring values.
func (f *finder) mutateLiteral(n *ast.CompositeLit) {
	literalType := structOf(f.info.TypeOf(n))
	if literalType == nil {
		return
	}

	var keys, values []ast.Expr
	var names []string
	for _, element := range n.Elts {
		if pair, ok := element.(*ast.KeyValueExpr); ok {
			keys = append(keys, pair.Key)
			values = append(values, pair.Value)
			names = append(names, pair.Key.(*ast.Ident).Name)
		}
	}

	f.swapNeighbours(values)
	for i, key := range keys {
		if next := nextField(literalType, names[i], names); next != "" {
			f.addChange(field, f.source.replaceNode(key, next))
		}
	}
}
