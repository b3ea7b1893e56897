package mutants

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"regexp"
	"runtime/debug"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/vmm/testtier"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // a world is small, and makes much garbage
	m.Run()
}

// Each story and harder world passes without its bug, so a failure with the bug is caused by it.
func TestStoriesPassWithoutTheirBugs(t *testing.T) {
	var done []sim.Config
	for _, m := range All {
		t.Run(m.Name, func(t *testing.T) {
			if !m.Few {
				testtier.SkipUnlessSlow(t)
			}
			var r sim.Result
			switch {
			case m.Story != nil:
				r = m.RunStory(false)
			case m.Harder != nil:
				world := m.World(1, false)
				if slices.ContainsFunc(done, func(c sim.Config) bool { return reflect.DeepEqual(c, world) }) {
					return // several bugs share this world
				}
				done = append(done, world)
				r = sim.Run(m.World(1, false))
			}
			if f := r.Failure; f != nil {
				t.Fatalf("%s: %s\n%s", f.Promise, f.Text, strings.Join(f.Last, "\n"))
			}
		})
	}
}

// The bugs that CI plants are caught by their listed promises. This test needs the build tag
// mutants.
func TestFewAreFound(t *testing.T) {
	if !mutant.Built {
		t.Skip("this build carries no planted bugs; scripts/mutants makes one that does")
	}
	for _, m := range All {
		if m.Few {
			if f := m.Search(1, 50); !f.OK {
				t.Errorf("%s: %q, which is none of %q: %s", m.Name, f.By, m.Caught, f.Text)
			}
		}
	}
}

// Every name that the code asks for is in the table, and the other way round.
func TestTableMatchesPlantedBugs(t *testing.T) {
	asked := map[string]bool{}
	err := filepath.WalkDir("../..", func(path string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		if err != nil {
			return err
		}
		ast.Inspect(file, func(n ast.Node) bool {
			call, ok := n.(*ast.CallExpr)
			if !ok || len(call.Args) != 1 {
				return true
			}
			f, ok := call.Fun.(*ast.SelectorExpr)
			if !ok || f.Sel.Name != "On" {
				return true
			}
			if pkg, ok := f.X.(*ast.Ident); !ok || pkg.Name != "mutant" {
				return true
			}
			name, ok := call.Args[0].(*ast.BasicLit)
			if !ok {
				t.Errorf("%s: a mutant's name is written where it is asked for, so that it can be found", path)
				return true
			}
			s, _ := strconv.Unquote(name.Value)
			asked[s] = true
			return true
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	err = filepath.WalkDir("patches", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		for _, m := range regexp.MustCompile(`(?m)^\+.*?$`).FindAllString(string(b), -1) {
			for _, name := range regexp.MustCompile(`mutant\.On\("(\w+)"\)`).FindAllStringSubmatch(m, -1) {
				asked[name[1]] = true
			}
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	listed := map[string]bool{}
	for _, m := range All {
		if listed[m.Name] {
			t.Errorf("%s is listed twice", m.Name)
		}
		listed[m.Name] = true
		if m.What == "" || len(m.Caught) == 0 {
			t.Errorf("%s: say what it is and who must catch it", m.Name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(asked)) {
		if !listed[name] {
			t.Errorf("%s is planted, but not listed: add it to one of table_*.go", name)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(listed)) {
		if !asked[name] {
			t.Errorf("%s is looked for, and planted nowhere", name)
		}
	}
}

// Each planted bug calls package mutant, so a program that doesn't import it has none. A search for
// the names in a program would prove nothing: without the build tag, the compiler drops them.
func TestProductionHasNoPlantedBugs(t *testing.T) {
	const module = "github.com/blixard/blixard/"
	for program, want := range map[string]bool{"blixard": false, "blixard-disk": false, "blixard-guest": false, "blixard-shim": false, "blixard-sim": true} {
		out, err := exec.Command("go", "list", "-deps", module+"cmd/"+program).CombinedOutput()
		if err != nil {
			t.Fatalf("go list: %v\n%s", err, out)
		}
		if got := slices.Contains(strings.Fields(string(out)), module+"sim/mutants/mutant"); got != want {
			t.Errorf("%s imports sim/mutants/mutant: %t, want %t; scripts/mutants save removes planted bugs", program, got, want)
		}
	}
}
