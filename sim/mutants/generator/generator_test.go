package main

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"regexp"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/tools/go/packages"
)

const sampleCode = `package p

type pair struct{ a, b, c int }

func f(x, y int, p pair, s []int) (int, int) {
	if x < y && s != nil {
		p.a++
	}
	g(x, y)
	mark.ReachIf(x > 1 && p.a == y, "vms: a sample")
	return x, y + 1
}

func g(int, int) {}

var mark struct{ ReachIf func(bool, string) }
`

func parseSample(t *testing.T) (*packages.Package, *source) {
	t.Helper()
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, "p.go", sampleCode, parser.ParseComments)
	if err != nil {
		t.Fatal(err)
	}
	info := &types.Info{
		Types: map[ast.Expr]types.TypeAndValue{}, Defs: map[*ast.Ident]types.Object{},
		Uses: map[*ast.Ident]types.Object{}, Selections: map[*ast.SelectorExpr]*types.Selection{},
	}
	if _, err := new(types.Config).Check("p", fset, []*ast.File{file}, info); err != nil {
		t.Fatal(err)
	}
	return &packages.Package{TypesInfo: info}, &source{dir: "p", path: "p/p.go", text: sampleCode, ast: file, file: fset.File(file.FileStart)}
}

func TestFindChanges(t *testing.T) {
	p, s := parseSample(t)
	var got []string
	for _, c := range findChanges(p, []*source{s}) {
		got = append(got, c.kind+" "+strings.ReplaceAll(strings.TrimSpace(c.diffLines()), "\n", " "))
	}
	for _, want := range []string{
		"condition - if x < y && s != nil { + if !(x < y) && s != nil {",
		"condition - if x < y && s != nil { + if s != nil {",
		"condition - if x < y && s != nil { + if x < y {",
		"bound - if x < y && s != nil { + if x <= y && s != nil {",
		"statement - p.a++",
		"field - p.a++ + p.b++",
		"statement - g(x, y)",
		"swap - g(x, y) + g(y, x)",
		"bound - return x, y + 1 + return x, y",
		"swap - return x, y + 1 + return y + 1, x",
	} {
		if !slices.Contains(got, want) {
			t.Errorf("missing: %s\ngot:\n%s", want, strings.Join(got, "\n"))
		}
	}
}

func TestMarksAreNotChanged(t *testing.T) {
	p, s := parseSample(t)
	for _, c := range findChanges(p, []*source{s}) {
		if diff := c.diffLines(); strings.Contains(diff, "mark.") {
			t.Errorf("a mark is changed:\n%s", diff)
		}
	}
}

// Every file with all its changes planted is valid Go, and keeps its line numbers.
func TestPlantedFilesCompile(t *testing.T) {
	p, s := parseSample(t)
	tr := &tree{sources: map[string]*source{s.path: s}, changes: findChanges(p, []*source{s})}
	text := string(tr.plantChanges(tr.changes)[s.path])
	text = strings.Replace(text, `import mutant__ "`+module+`sim/mutants/mutant"`, "var mutant__ struct{ Number int; Reach func(int) }", 1)
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, "p.go", text, 0)
	if err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	if _, err := new(types.Config).Check("p", fset, []*ast.File{file}, nil); err != nil {
		t.Fatalf("%v\n%s", err, text)
	}
	before := strings.Split(sampleCode, "\n")
	after := strings.Split(text, "\n")
	if i := slices.Index(before, "	return x, y + 1"); !strings.HasSuffix(after[i], "); return x, y + 1") {
		t.Errorf("line %d has moved:\n%s", i+1, text)
	}
}

// Each change that is recorded as equivalent exists, and has a reason.
func TestEquivalentChangesExist(t *testing.T) {
	records, err := readRecords("equivalent.txt")
	if err != nil {
		t.Fatal(err)
	}
	for _, r := range records {
		if r.reason == "" {
			t.Errorf("no reason:\n%s", r.key)
		}
	}
	tr, err := readTree("../../..")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := tr.lookupChanges(records); err != nil {
		t.Errorf("delete the record, or repair it:\n%v", err)
	}
	if len(tr.changes) < 5000 {
		t.Errorf("only %d changes can be made to the pure packages", len(tr.changes))
	}
}

func TestParseRecords(t *testing.T) {
	const text = "# Notes.\n\ncore (*Node).Step core/node.go:12 (never runs)\n- a\n+ b\n= because\n= of c\n\nvmm Plan\n- x\n= y\n"
	got, err := parseRecords(text)
	want := []record{{"core (*Node).Step\n- a\n+ b\n", "because of c"}, {"vmm Plan\n- x\n", "y"}}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q (%v), want %q", got, err, want)
	}
	if _, err := parseRecords("core f\n- a\ncore g\n- b\n"); err == nil {
		t.Error("two changes in one record are accepted")
	}
}

// A changed program may loop, eat memory or wait: it is ended, and the reason reported.
func TestRunLimited(t *testing.T) {
	switch os.Getenv("MISBEHAVE") {
	case endless:
		for i := 0; ; i++ {
			if i == 0 {
				fmt.Println("a line")
			}
		}
	case greedy:
		var all [][]byte
		for {
			all = append(all, slices.Repeat([]byte{1}, 64<<20))
			runtime.KeepAlive(all)
		}
	}
	for _, want := range []string{endless, greedy} {
		cmd := exec.Command(os.Args[0], "-test.run=^TestRunLimited$")
		cmd.Env = append(os.Environ(), "MISBEHAVE="+want)
		maxCPU := time.Minute
		if want == endless {
			maxCPU = 200 * time.Millisecond
		}
		r, err := runLimited(cmd, maxCPU, 200<<20)
		if err != nil || r.killed != want {
			t.Errorf("killed = %q (%v), want %q", r.killed, err, want)
		}
	}
	r, err := runLimited(exec.Command("false"), time.Minute, maxMemory)
	if err != nil || r.ok || r.killed != "" {
		t.Errorf("a process that fails: %+v, %v", r, err)
	}
}

func TestFreshSampleSharesNoChangeWithOthers(t *testing.T) {
	p, s := parseSample(t)
	all := findChanges(p, []*source{s})
	files := regexp.MustCompile("")
	fresh := shuffleChanges(all, 1, true, files)
	others := shuffleChanges(all, 2, false, files)
	if len(fresh) == 0 || len(others) == 0 {
		t.Fatalf("%d changes are held out, and %d are not", len(fresh), len(others))
	}
	for _, c := range all {
		if slices.Contains(fresh, c) == slices.Contains(others, c) {
			t.Errorf("the change is in both samples, or in none:\n%s", c.stableKey())
		}
	}
}

func TestOnlyTrialsThatReachABugRun(t *testing.T) {
	s := sample{Trials: []trial{
		{Package: "p", Tests: []string{"Slow"}, CPU: time.Second, Reaches: []int{1}},
		{Package: "p", Tests: []string{"A"}, Reaches: []int{2, 1}},
		{Package: "p", Tests: []string{"Elsewhere"}, Reaches: []int{2}},
		{Package: "p", Tests: []string{"B"}, Reaches: []int{1}},
		{Package: simulator, Seed: 7, CPU: time.Second / 2, Reaches: []int{1}},
	}}
	var got []string
	for _, t := range s.trialsFor(1) {
		got = append(got, fmt.Sprint(t.Tests, t.Seed))
	}
	if want := []string{"[A B] 0", "[] 7", "[Slow] 0"}; !slices.Equal(got, want) {
		t.Errorf("trials = %q, want %q", got, want)
	}
}
