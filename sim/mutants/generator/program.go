package main

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"go/ast"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/tools/go/packages"
)

const module = "github.com/blixard/blixard/"

// pure are the packages that get bugs.
var pure = []string{
	"core", "core/cluster", "core/placement", "core/record", "core/schedule", "core/vmspec", "vmm", "vmm/shim",
}

// tree is the source of the pure packages.
type tree struct {
	root    string // of the repository
	sources map[string]*source
	changes []*change
}

func loadPackages(root string, overlay map[string][]byte) ([]*packages.Package, error) {
	var patterns []string
	for _, dir := range pure {
		patterns = append(patterns, "./"+dir)
	}
	return packages.Load(&packages.Config{
		Mode:       packages.NeedName | packages.NeedFiles | packages.NeedImports | packages.NeedSyntax | packages.NeedTypes | packages.NeedTypesInfo,
		Dir:        root,
		Overlay:    overlay,
		BuildFlags: []string{"-tags=mutants"},
	}, patterns...)
}

// readTree reads the pure packages, and finds all changes that can be made to them.
func readTree(root string) (*tree, error) {
	list, err := loadPackages(root, nil)
	if err != nil {
		return nil, err
	}
	t := &tree{root: root, sources: map[string]*source{}}
	slices.SortFunc(list, func(a, b *packages.Package) int { return cmp.Compare(a.PkgPath, b.PkgPath) })
	for _, p := range list {
		if len(p.Errors) > 0 {
			return nil, p.Errors[0]
		}
		dir := strings.TrimPrefix(p.PkgPath, module)
		var sources []*source
		for i, file := range p.Syntax {
			text, err := os.ReadFile(p.GoFiles[i])
			if err != nil {
				return nil, err
			}
			s := &source{dir: dir, path: p.GoFiles[i], text: string(text), ast: file, file: p.Fset.File(file.FileStart)}
			t.sources[s.path] = s
			sources = append(sources, s)
		}
		t.changes = append(t.changes, findChanges(p, sources)...)
	}
	return t, nil
}

// plantChanges returns the files with all changes in them: each changed function exists once more
// for each change, and the original one calls the copy that mutant.Number selects. The original
// also reports when it reaches the statement of a change.
func (t *tree) plantChanges(list []*change) map[string][]byte {
	files := map[string][]byte{}
	for path, s := range t.sources {
		var edits []edit
		var copies strings.Builder
		changes := map[*ast.FuncDecl][]int{}
		var functions []*ast.FuncDecl
		for i, c := range list {
			if c.source != s {
				continue
			}
			if changes[c.fn] == nil {
				functions = append(functions, c.fn)
			}
			changes[c.fn] = append(changes[c.fn], i+1)
		}
		if len(functions) == 0 {
			continue
		}
		slices.SortFunc(functions, func(a, b *ast.FuncDecl) int { return cmp.Compare(a.Pos(), b.Pos()) })
		at := s.offsetOf(s.ast.Name.End())
		edits = append(edits, edit{at, at, `; import mutant__ "` + module + `sim/mutants/mutant"`})
		for _, fn := range functions {
			names, call := nameParameters(s, fn)
			edits = append(edits, names...)
			cases := ""
			for _, n := range changes[fn] {
				to := fmt.Sprintf("%s__%d", fn.Name.Name, n)
				do := fmt.Sprintf(call, to)
				if fn.Type.Results != nil {
					do = "return " + do
				} else {
					do += "; return"
				}
				cases += fmt.Sprintf(" case %d: %s;", n, do)
				at := list[n-1].statementOffset()
				edits = append(edits, edit{at, at, fmt.Sprintf("mutant__.Reach(%d); ", n)})
				all := append([]edit{s.replaceNode(fn.Name, to)}, list[n-1].edits...)
				fmt.Fprintf(&copies, "\n// %s\n%s\n", to, applyEdits(s.text, s.offsetOf(fn.Pos()), s.offsetOf(fn.End()), all))
			}
			at := s.offsetOf(fn.Body.Lbrace) + 1
			edits = append(edits, edit{at, at, " switch mutant__.Number {" + cases + " };"})
		}
		slices.SortStableFunc(edits, func(a, b edit) int { return cmp.Compare(a.from, b.from) })
		files[path] = []byte(applyEdits(s.text, 0, len(s.text), edits) + copies.String())
	}
	return files
}

// nameParameters names those parameters of a function that have no name, and returns the
// call of a copy, with %s for the copy's name.
func nameParameters(s *source, fn *ast.FuncDecl) (edits []edit, call string) {
	fields := func(l *ast.FieldList, prefix string) (names []string) {
		if l == nil {
			return nil
		}
		for i, p := range l.List {
			spread := ""
			if _, ok := p.Type.(*ast.Ellipsis); ok {
				spread = "..."
			}
			if len(p.Names) == 0 {
				name := fmt.Sprintf("%s__%d", prefix, i)
				at := s.offsetOf(p.Type.Pos())
				edits = append(edits, edit{at, at, name + " "})
				names = append(names, name+spread)
			}
			for j, n := range p.Names {
				name := n.Name
				if name == "_" {
					name = fmt.Sprintf("%s__%d_%d", prefix, i, j)
					edits = append(edits, s.replaceNode(n, name))
				}
				names = append(names, name+spread)
			}
		}
		return names
	}
	if receiver := fields(fn.Recv, "receiver"); len(receiver) > 0 {
		call = receiver[0] + "."
	}
	call += "%s"
	if of := fn.Type.TypeParams; of != nil {
		call += "[" + strings.Join(fields(of, "type"), ", ") + "]"
	}
	return edits, call + "(" + strings.Join(fields(fn.Type.Params, "parameter"), ", ") + ")"
}

// filterCompiling returns those changes of the list that compile.
func (t *tree) filterCompiling(list []*change) ([]*change, error) {
	planted, err := loadPackages(t.root, t.plantChanges(list))
	if err != nil {
		return nil, err
	}
	broken := map[int]bool{}
	for _, p := range planted {
		for _, e := range p.TypeErrors {
			n := 0
			for _, file := range p.Syntax {
				for _, d := range file.Decls {
					if fn, ok := d.(*ast.FuncDecl); ok && fn.Pos() <= e.Pos && e.Pos < fn.End() {
						_, number, _ := strings.Cut(fn.Name.Name, "__")
						fmt.Sscan(number, &n)
					}
				}
			}
			if n == 0 {
				return nil, fmt.Errorf("outside of a change: %w", e)
			}
			broken[n] = true
		}
		if len(p.TypeErrors) > 0 {
			continue // the go command may report the same errors once more
		}
		for _, e := range p.Errors {
			return nil, e
		}
	}
	var ok []*change
	for i, c := range list {
		if !broken[i+1] {
			ok = append(ok, c)
		}
	}
	return ok, nil
}

// buildPrograms builds the tests of the packages with all changes, into dir.
func (t *tree) buildPrograms(dir string, list []*change, packages []string) error {
	replace := map[string]string{}
	for path, text := range t.plantChanges(list) {
		rel, err := filepath.Rel(t.root, path)
		if err != nil {
			return err
		}
		to := filepath.Join(dir, "overlay", rel)
		if err := errors.Join(os.MkdirAll(filepath.Dir(to), 0o755), os.WriteFile(to, text, 0o644)); err != nil {
			return err
		}
		replace[path] = to
	}
	overlay := filepath.Join(dir, "overlay.json")
	b, err := json.Marshal(map[string]any{"Replace": replace})
	if err != nil {
		return err
	}
	if err := os.WriteFile(overlay, b, 0o644); err != nil {
		return err
	}
	run := func(args ...string) error {
		cmd := exec.Command("go", append(args[:1:1], append([]string{"-tags=mutants", "-ldflags=-s -w", "-overlay=" + overlay}, args[1:]...)...)...)
		cmd.Dir = t.root
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("%v: %w\n%s", cmd.Args, err, out)
		}
		return nil
	}
	for _, of := range packages {
		if err := run("test", "-c", "-vet=off", "-o", testProgram(dir, of), "./"+of); err != nil {
			return err
		}
	}
	if !slices.Contains(packages, simulator) {
		return nil
	}
	return run("build", "-o", filepath.Join(dir, "blixard-sim"), "./cmd/blixard-sim")
}

func testProgram(dir, of string) string {
	return filepath.Join(dir, strings.ReplaceAll(of, "/", "-")+".test")
}
