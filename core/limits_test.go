package core_test

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"testing"
	"unicode/utf8"
)

// limits has the largest size of each kind. Tests and generated code don't count.
var limits = map[string]int{
	"package-lines":     7000,
	"main-lines":        1500,
	"file-lines":        700,
	"function-lines":    100,
	"type-methods":      100,
	"interface-methods": 12,
	"struct-fields":     40,
	"line-columns":      160,
}

const (
	exceptionsFile = "../testdata/limits.txt"
	maxExceptions  = 10
	tabColumns     = 4
)

// A subject is something that has a size, such as the lines of one file.
type subject struct{ kind, name string }

// A sourceFile is a hand-written Go file that is not a test.
type sourceFile struct {
	path string // relative to the module's root
	text string
	fset *token.FileSet
	*ast.File
}

func parseSources(t *testing.T) (files []sourceFile) {
	t.Helper()
	root := os.DirFS("..")
	err := fs.WalkDir(root, ".", func(path string, entry fs.DirEntry, err error) error {
		if err == nil && entry.IsDir() && path != "." && (entry.Name() == "testdata" || entry.Name()[0] == '.') {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := fs.ReadFile(root, path)
		if err != nil {
			return err
		}
		fset := token.NewFileSet()
		file, err := parser.ParseFile(fset, path, text, parser.ParseComments|parser.SkipObjectResolution)
		if err == nil && !ast.IsGenerated(file) {
			files = append(files, sourceFile{path, string(text), fset, file})
		}
		return err
	})
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d files: %v", len(files), err)
	}
	return files
}

// measure adds the sizes of a file and of its declarations to sizes.
func (f sourceFile) measure(sizes map[subject]int) {
	dir, lines := filepath.Dir(f.path), strings.Count(f.text, "\n")
	sizes[subject{"file-lines", f.path}] = lines
	if f.Name.Name == "main" {
		sizes[subject{"main-lines", dir}] += lines
	} else {
		sizes[subject{"package-lines", dir}] += lines
	}
	for i, line := range strings.Split(f.text, "\n") {
		columns := utf8.RuneCountInString(line) + (tabColumns-1)*strings.Count(line, "\t")
		if columns > limits["line-columns"] {
			sizes[subject{"line-columns", fmt.Sprintf("%s:%d", f.path, i+1)}] = columns
		}
	}
	ast.Inspect(f.File, func(n ast.Node) bool {
		switch n := n.(type) {
		case *ast.FuncDecl:
			name := dir
			if n.Recv != nil {
				name += "." + receiverName(n.Recv.List[0].Type)
				sizes[subject{"type-methods", name}]++
			}
			function := subject{"function-lines", name + "." + n.Name.Name}
			sizes[function] = max(sizes[function], f.fset.Position(n.End()).Line-f.fset.Position(n.Pos()).Line+1)
		case *ast.TypeSpec:
			switch t := n.Type.(type) {
			case *ast.StructType:
				sizes[subject{"struct-fields", dir + "." + n.Name.Name}] = t.Fields.NumFields()
			case *ast.InterfaceType:
				sizes[subject{"interface-methods", dir + "." + n.Name.Name}] = t.Methods.NumFields()
			}
		}
		return true
	})
}

func receiverName(receiver ast.Expr) (name string) {
	ast.Inspect(receiver, func(n ast.Node) bool {
		if id, ok := n.(*ast.Ident); ok && name == "" {
			name = id.Name
		}
		return name == ""
	})
	return name
}

// readRows returns the words of each line of a file, without empty lines and comments.
func readRows(t *testing.T, path string) (rows [][]string) {
	t.Helper()
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		line, _, _ = strings.Cut(line, "#")
		if words := strings.Fields(line); len(words) > 0 {
			rows = append(rows, words)
		}
	}
	return rows
}

func TestLimits(t *testing.T) {
	sizes := map[subject]int{}
	for _, f := range parseSources(t) {
		f.measure(sizes)
	}
	exceptions := readRows(t, exceptionsFile)
	if len(exceptions) > maxExceptions {
		t.Errorf("%s has %d exceptions, and the limit is %d", exceptionsFile, len(exceptions), maxExceptions)
	}
	for _, row := range exceptions {
		allowed, err := strconv.Atoi(row[len(row)-1])
		if len(row) != 3 || err != nil {
			t.Fatalf("%s: %q is not KIND NAME SIZE", exceptionsFile, row)
		}
		s := subject{row[0], row[1]}
		switch size := sizes[s]; {
		case size <= limits[s.kind]:
			t.Errorf("%s %s is within its limit: delete its exception", s.kind, s.name)
		case size > allowed:
			t.Errorf("%s %s has grown from %d to %d: an exception may only fall", s.kind, s.name, allowed, size)
		}
		delete(sizes, s)
	}
	var exceeded []string
	for s, size := range sizes {
		if size > limits[s.kind] {
			exceeded = append(exceeded, fmt.Sprintf("%s %s %d (limit %d)", s.kind, s.name, size, limits[s.kind]))
		}
	}
	if slices.Sort(exceeded); len(exceeded) > 0 {
		t.Errorf("%d limits are exceeded:\n%s", len(exceeded), strings.Join(exceeded, "\n"))
	}
}

func TestPackagesHaveDocComments(t *testing.T) {
	comments := map[string]int{}
	for _, f := range parseSources(t) {
		dir := filepath.Dir(f.path)
		comments[dir] += 0
		if f.Doc != nil {
			comments[dir]++
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(comments)) {
		if comments[dir] != 1 {
			t.Errorf("%s has %d doc comments, want one", dir, comments[dir])
		}
	}
}

// TestDependencies makes each new module of a program, and of the client library, visible in a review.
func TestDependencies(t *testing.T) {
	const file = "../testdata/deps.txt"
	listed := map[string][]string{}
	for _, row := range readRows(t, file) {
		listed[row[0]] = append(listed[row[0]], row[1:]...)
	}
	programs, _ := fs.Glob(os.DirFS(".."), "cmd/*")
	for _, dir := range append(programs, "rpc/client") {
		list := exec.Command("go", "list", "-deps", "-f", "{{with .Module}}{{if not .Main}}{{.Path}}{{end}}{{end}}", module+dir)
		list.Env = append(os.Environ(), "GOOS=linux", "GOARCH=amd64", "CGO_ENABLED=0")
		out, err := list.Output()
		if err != nil {
			t.Fatalf("list the modules of %s: %v", dir, err)
		}
		used := slices.Compact(slices.Sorted(strings.FieldsSeq(string(out))))
		for _, m := range used {
			if !slices.Contains(listed[dir], m) {
				t.Errorf("%s lacks the line: %s %s", file, dir, m)
			}
		}
		for _, m := range listed[dir] {
			if !slices.Contains(used, m) {
				t.Errorf("%s has the outdated line: %s %s", file, dir, m)
			}
		}
	}
}
