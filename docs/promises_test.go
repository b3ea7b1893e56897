package docs_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The test reads the names from the sources, because importing the simulator would compile it.
func TestEachPromiseHasAnExistingGuard(t *testing.T) {
	list := findInFile(t, "../sim/check/check.go", `var Names = \[\]string\{([^}]*)`)
	checkers := splitNames(strings.Join(list, ","))
	tests := listTests(t)
	var used []string
	for _, row := range findInFile(t, "dev/guards.md", `(?m)^\|(.*)`) {
		if row == " promise | checkers | tests |" || row == "---|---|---|" {
			continue
		}
		cells := strings.Split(row, "|")
		if len(cells) != 4 || len(splitNames(cells[1]+cells[2])) == 0 {
			t.Errorf("the row %q must have three cells, and name a checker or a test", row)
			continue
		}
		for i, existing := range [][]string{checkers, tests} {
			for _, name := range splitNames(cells[1+i]) {
				if used = append(used, name); !slices.Contains(existing, name) {
					t.Errorf("the guard %s of %q does not exist", name, cells[0])
				}
			}
		}
	}
	for _, name := range checkers {
		if !slices.Contains(used, name) {
			t.Errorf("docs/dev/guards.md has no row for the checker %s", name)
		}
	}
}

func splitNames(text string) []string {
	return strings.FieldsFunc(text, func(r rune) bool { return strings.ContainsRune("`\"†, \t\n", r) })
}

// listTests returns the name of each test in two forms: TestKill and bolt.TestKill.
func listTests(t *testing.T) (names []string) {
	err := filepath.WalkDir("..", func(path string, _ fs.DirEntry, err error) error {
		if err == nil && strings.HasSuffix(path, "_test.go") {
			for _, name := range findInFile(t, path, `\nfunc ((?:Test|Fuzz)\w+)\(`) {
				names = append(names, name, filepath.Base(filepath.Dir(path))+"."+name)
			}
		}
		if script, ok := strings.CutSuffix(filepath.Base(path), ".txtar"); ok {
			names = append(names, "TestScripts/"+script)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return names
}

// findInFile returns the first group of each match.
func findInFile(t *testing.T, path, pattern string) (groups []string) {
	text, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	for _, match := range regexp.MustCompile(pattern).FindAllSubmatch(text, -1) {
		groups = append(groups, string(match[1]))
	}
	return groups
}
