package core_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// A sourceFile is a hand-written Go file that is not a test.
type sourceFile struct {
	path string // relative to the module's root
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
		file, err := parser.ParseFile(token.NewFileSet(), path, text, parser.ParseComments|parser.SkipObjectResolution)
		if err == nil && !ast.IsGenerated(file) {
			files = append(files, sourceFile{path, file})
		}
		return err
	})
	if err != nil || len(files) == 0 {
		t.Fatalf("found %d files: %v", len(files), err)
	}
	return files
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
