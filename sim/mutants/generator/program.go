package main

import (
	"cmp"
	"encoding/json"
	"fmt"
	"go/ast"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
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
	slices.SortFunc(list, func(a, b *packages.Package) int { return cmp.Compare(a.PkgPath, b.PkgPath) })

	t := &tree{root: root, sources: map[string]*source{}}
	for _, pkg := range list {
		sources, err := readSources(pkg)
		if err != nil {
			return nil, err
		}
		for _, src := range sources {
			t.sources[src.path] = src
		}
		t.changes = append(t.changes, findChanges(pkg, sources)...)
	}
	return t, nil
}

func readSources(pkg *packages.Package) ([]*source, error) {
	if len(pkg.Errors) > 0 {
		return nil, pkg.Errors[0]
	}

	var sources []*source
	for i, file := range pkg.Syntax {
		text, err := os.ReadFile(pkg.GoFiles[i])
		if err != nil {
			return nil, err
		}
		sources = append(sources, &source{
			dir:  strings.TrimPrefix(pkg.PkgPath, module),
			path: pkg.GoFiles[i],
			text: string(text),
			ast:  file,
			file: pkg.Fset.File(file.FileStart),
		})
	}
	return sources, nil
}

// numbered is a change with its number in a sample, from 1.
type numbered struct {
	*change
	number int
}

// plantChanges returns the files with all changes in them: each changed function exists once more
// for each change, and the original one calls the copy that mutant.Number selects. The original
// also reports when it reaches the statement of a change.
func (t *tree) plantChanges(list []*change) map[string][]byte {
	bySource := map[*source][]numbered{}
	for i, c := range list {
		bySource[c.source] = append(bySource[c.source], numbered{c, i + 1})
	}

	files := map[string][]byte{}
	for path, src := range t.sources {
		if changes := bySource[src]; len(changes) > 0 {
			files[path] = plantInFile(src, changes)
		}
	}
	return files
}

// plantInFile returns the text of a file with its changes. The original lines keep their numbers, and the copies follow them.
func plantInFile(src *source, changes []numbered) []byte {
	byFunction := map[*ast.FuncDecl][]numbered{}
	for _, c := range changes {
		byFunction[c.fn] = append(byFunction[c.fn], c)
	}

	afterPackage := src.offsetOf(src.ast.Name.End())
	edits := []edit{insertAt(afterPackage, `; import mutant__ "`+module+`sim/mutants/mutant"`)}
	var copies strings.Builder
	for _, decl := range src.ast.Decls {
		fn, ok := decl.(*ast.FuncDecl)
		if !ok || byFunction[fn] == nil {
			continue
		}
		edits = append(edits, redirectFunction(src, fn, byFunction[fn])...)
		for _, c := range byFunction[fn] {
			fmt.Fprintf(&copies, "\n// %s\n%s\n", c.copyName(), c.copyText())
		}
	}

	slices.SortStableFunc(edits, func(a, b edit) int { return cmp.Compare(a.from, b.from) })
	return []byte(applyEdits(src.text, 0, len(src.text), edits) + copies.String())
}

func insertAt(offset int, text string) edit { return edit{offset, offset, text} }

// copyName returns the name of the copy of the function that has the change.
func (c numbered) copyName() string { return fmt.Sprintf("%s__%d", c.fn.Name.Name, c.number) }

func (c numbered) copyText() string {
	src := c.source
	edits := append([]edit{src.replaceNode(c.fn.Name, c.copyName())}, c.edits...)
	return applyEdits(src.text, src.offsetOf(c.fn.Pos()), src.offsetOf(c.fn.End()), edits)
}

// redirectFunction returns the edits that make a function call the selected copy, and report the statements that it reaches.
func redirectFunction(src *source, fn *ast.FuncDecl, changes []numbered) []edit {
	edits, callFormat := nameParameters(src, fn)

	cases := ""
	for _, c := range changes {
		call := fmt.Sprintf(callFormat, c.copyName())
		if fn.Type.Results != nil {
			cases += fmt.Sprintf(" case %d: return %s;", c.number, call)
		} else {
			cases += fmt.Sprintf(" case %d: %s; return;", c.number, call)
		}
		edits = append(edits, insertAt(c.statementOffset(), fmt.Sprintf("mutant__.Reach(%d); ", c.number)))
	}

	bodyStart := src.offsetOf(fn.Body.Lbrace) + 1
	return append(edits, insertAt(bodyStart, " switch mutant__.Number {"+cases+" };"))
}

// nameParameters names those parameters of a function that have no name, and returns the
// call of a copy, with %s for the copy's name.
func nameParameters(src *source, fn *ast.FuncDecl) (edits []edit, call string) {
	receiver, receiverEdits := nameFields(src, fn.Recv, "receiver")
	typeArguments, typeEdits := nameFields(src, fn.Type.TypeParams, "type")
	arguments, parameterEdits := nameFields(src, fn.Type.Params, "parameter")

	call = "%s"
	if len(receiver) > 0 {
		call = receiver[0] + "." + call
	}
	if len(typeArguments) > 0 {
		call += "[" + strings.Join(typeArguments, ", ") + "]"
	}
	call += "(" + strings.Join(arguments, ", ") + ")"
	return slices.Concat(receiverEdits, typeEdits, parameterEdits), call
}

// nameFields returns the arguments that pass on a list of parameters, which may be nil. The edits give those
// without a name one that begins with prefix.
func nameFields(src *source, fields *ast.FieldList, prefix string) (arguments []string, edits []edit) {
	if fields == nil {
		return nil, nil
	}
	for i, param := range fields.List {
		spread := ""
		if _, isVariadic := param.Type.(*ast.Ellipsis); isVariadic {
			spread = "..."
		}

		if len(param.Names) == 0 {
			name := fmt.Sprintf("%s__%d", prefix, i)
			edits = append(edits, insertAt(src.offsetOf(param.Type.Pos()), name+" "))
			arguments = append(arguments, name+spread)
		}
		for j, ident := range param.Names {
			name := ident.Name
			if name == "_" {
				name = fmt.Sprintf("%s__%d_%d", prefix, i, j)
				edits = append(edits, src.replaceNode(ident, name))
			}
			arguments = append(arguments, name+spread)
		}
	}
	return arguments, edits
}

// filterCompiling returns those changes of the list that compile.
func (t *tree) filterCompiling(list []*change) ([]*change, error) {
	planted, err := loadPackages(t.root, t.plantChanges(list))
	if err != nil {
		return nil, err
	}

	broken := map[int]bool{} // by number
	for _, pkg := range planted {
		// With type errors, the go command may report the same ones once more in Errors.
		if len(pkg.TypeErrors) == 0 && len(pkg.Errors) > 0 {
			return nil, pkg.Errors[0]
		}
		for _, typeErr := range pkg.TypeErrors {
			number, ok := changeAt(pkg, typeErr.Pos)
			if !ok {
				return nil, fmt.Errorf("outside of a change: %w", typeErr)
			}
			broken[number] = true
		}
	}

	var compiling []*change
	for i, c := range list {
		if !broken[i+1] {
			compiling = append(compiling, c)
		}
	}
	return compiling, nil
}

// changeAt returns the number of the change whose copy of a function contains a position.
func changeAt(pkg *packages.Package, pos token.Pos) (number int, ok bool) {
	for _, file := range pkg.Syntax {
		for _, decl := range file.Decls {
			fn, isFunction := decl.(*ast.FuncDecl)
			if !isFunction || pos < fn.Pos() || pos >= fn.End() {
				continue
			}
			_, suffix, _ := strings.Cut(fn.Name.Name, "__")
			number, err := strconv.Atoi(suffix)
			return number, err == nil
		}
	}
	return 0, false
}

// buildPrograms builds the tests of the packages with all changes, into dir.
func (t *tree) buildPrograms(dir string, list []*change, packages []string) error {
	overlay, err := t.writeOverlay(dir, list)
	if err != nil {
		return err
	}

	for _, pkg := range packages {
		if err := t.runGo("test", overlay, "-c", "-vet=off", "-o", testProgram(dir, pkg), "./"+pkg); err != nil {
			return err
		}
	}
	if !slices.Contains(packages, simulator) {
		return nil
	}
	return t.runGo("build", overlay, "-o", filepath.Join(dir, "blixard-sim"), "./cmd/blixard-sim")
}

// writeOverlay writes the files with the changes below dir, and returns the path for the go command's -overlay.
func (t *tree) writeOverlay(dir string, list []*change) (string, error) {
	replacements := map[string]string{}
	for path, text := range t.plantChanges(list) {
		relative, err := filepath.Rel(t.root, path)
		if err != nil {
			return "", err
		}
		planted := filepath.Join(dir, "overlay", relative)
		if err := os.MkdirAll(filepath.Dir(planted), 0o755); err != nil {
			return "", err
		}
		if err := os.WriteFile(planted, text, 0o644); err != nil {
			return "", err
		}
		replacements[path] = planted
	}

	content, err := json.Marshal(map[string]any{"Replace": replacements})
	if err != nil {
		return "", err
	}
	overlay := filepath.Join(dir, "overlay.json")
	return overlay, os.WriteFile(overlay, content, 0o644)
}

// runGo runs a subcommand of go, such as build, on the tree with an overlay.
func (t *tree) runGo(subcommand, overlay string, args ...string) error {
	common := []string{subcommand, "-tags=mutants", "-ldflags=-s -w", "-overlay=" + overlay}
	cmd := exec.Command("go", append(common, args...)...)
	cmd.Dir = t.root
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%v: %w\n%s", cmd.Args, err, out)
	}
	return nil
}

// testProgram returns the path of the program with the tests of a package.
func testProgram(dir, pkg string) string {
	return filepath.Join(dir, strings.ReplaceAll(pkg, "/", "-")+".test")
}
