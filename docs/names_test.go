package docs_test

import (
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"path/filepath"
	"strings"
	"testing"
)

// TestFewFunctionsHaveOneWordNames counts unexported names such as take. Exported names are read
// with their package or type, and interfaces prescribe many of them.
func TestFewFunctionsHaveOneWordNames(t *testing.T) {
	all, oneWord := 0, 0
	err := filepath.WalkDir("..", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") {
			return err
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.ParseComments|parser.SkipObjectResolution)
		if err != nil || ast.IsGenerated(file) {
			return err
		}
		for _, decl := range file.Decls {
			if f, ok := decl.(*ast.FuncDecl); ok {
				if all++; f.Name.Name == strings.ToLower(f.Name.Name) {
					oneWord++
				}
			}
		}
		return nil
	})
	t.Logf("%d of %d functions have a name of one word", oneWord, all)
	if err != nil || oneWord*10 > all {
		t.Errorf("more than a tenth of the names lack an object, as in takeAssignments (%v)", err)
	}
}
