package main

import (
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// Without its planted bugs, each file that has some is what the working tree has: so
// 'scripts/mutants edit' and 'save' change nothing by themselves.
func TestRemoveBugsRestoresWorkingTree(t *testing.T) {
	dir := t.TempDir()
	if out, err := exec.Command("../../../scripts/overlay", dir).CombinedOutput(); err != nil {
		t.Fatalf("scripts/overlay: %v\n%s", err, out)
	}
	checked := 0
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, ".go") || d.Name() == "planted.go" {
			return err
		}
		checked++
		planted, err := os.ReadFile(path)
		if err != nil {
			return err
		}
		name, _ := filepath.Rel(dir, path)
		clean, err := os.ReadFile(filepath.Join("../../..", name))
		if err != nil {
			return err
		}
		if got, err := removeBugs(planted); err != nil {
			t.Errorf("%s: %v", name, err)
		} else if string(got) != string(clean) {
			t.Errorf("%s differs without its bugs: run scripts/mutants edit and save, and look at the difference", name)
		}
		return nil
	})
	if err != nil || checked < 10 {
		t.Fatalf("%d files were checked: %v", checked, err)
	}
}

func TestRemoveBugs(t *testing.T) {
	const head = "package p\n\n"
	for _, c := range []struct{ name, planted, clean string }{
		{"operand", "var a = b && !mutant.On(\"X\")\n", "var a = b\n"},
		{"parentheses", "var a = (b || mutant.On(\"X\")) && c\n", "var a = b && c\n"},
		{"needed parentheses", "var a = (b || c || mutant.On(\"X\")) && d\n", "var a = (b || c) && d\n"},
		{"statement", "func f() {\n\ta()\n\tif mutant.On(\"X\") && b {\n\t\tc()\n\t}\n\td()\n}\n", "func f() {\n\ta()\n\td()\n}\n"},
		{"body", "func f() {\n\tif !mutant.On(\"X\") {\n\t\ta()\n\t}\n}\n", "func f() {\n\ta()\n}\n"},
		{"else", "func f() {\n\tif mutant.On(\"X\") {\n\t\ta()\n\t} else {\n\t\tb()\n\t}\n}\n", "func f() {\n\tb()\n}\n"},
		{"switch", "func f() {\n\tswitch {\n\tcase mutant.On(\"X\"):\n\t\ta()\n\tcase mutant.On(\"Y\"):\n\t\tb()\n\t}\n}\n", "func f() {\n}\n"},
		{
			"default", "func f() {\n\tswitch {\n\tcase a:\n\tcase !mutant.On(\"X\"):\n\t\tb()\n\t}\n}\n",
			"func f() {\n\tswitch {\n\tcase a:\n\tdefault:\n\t\tb()\n\t}\n}\n",
		},
		{"field", "var a = t{\n\tb: mutant.On(\"X\"),\n\tc: d,\n}\n", "var a = t{\n\tc: d,\n}\n"},
		{"value", "var a = mutant.On(\"X\")\n", "var a = false\n"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got, err := removeBugs([]byte(head + c.planted)); err != nil || string(got) != head+c.clean {
				t.Errorf("got %q, want %q (%v)", got, head+c.clean, err)
			}
		})
	}
}
