package main

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/vmm/testtier"
)

const root = "../../.."

func TestReferenceIsCurrent(t *testing.T) {
	testtier.SkipIfQuick(t, "Nix, and downloads it")
	want, err := generate(root)
	skipWithoutNix(t, err)
	if err != nil {
		t.Fatal(err)
	}

	committed := readTree(t, outputDir, "")
	for name, file := range want {
		if !bytes.Equal(committed[name], file.Data) {
			t.Errorf("%s/%s is outdated: run scripts/generate --docs", outputDir, name)
		}
		delete(committed, name)
	}
	for name := range committed {
		t.Errorf("%s/%s is not generated any more: run scripts/generate --docs", outputDir, name)
	}

	// Go's test cache does not notice the files that only Nix reads.
	readTree(t, "nixflake/modules", ".nix")
	readTree(t, "docs/tools", ".nix")
}

// readTree returns the files below a directory of the repository that have a suffix.
func readTree(t *testing.T, dir, suffix string) map[string][]byte {
	t.Helper()
	tree := os.DirFS(filepath.Join(root, dir))
	files := map[string][]byte{}
	err := fs.WalkDir(tree, ".", func(name string, entry fs.DirEntry, err error) error {
		if err == nil && !entry.IsDir() && strings.HasSuffix(name, suffix) {
			files[name], err = fs.ReadFile(tree, name)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestFlagWithoutHelpIsAProblem(t *testing.T) {
	var grammar struct{ Force bool }
	g := generator{commands: kong.Must(&grammar, kong.Name("blixard")).Model.Node}
	g.FlagsOf()
	if err := errors.Join(g.problems...); err == nil || err.Error() != "blixard --force has no description" {
		t.Errorf("got %v", err)
	}
}

func TestSettingsListEachVariable(t *testing.T) {
	internal := []string{"BLIXARD_SLOW", "BLIXARD_SSH"}
	page := string(readTree(t, outputDir, "settings.md")["settings.md"])
	lookup := regexp.MustCompile(`os\.(?:Getenv|LookupEnv)\("((?:BLIXARD|AWS|RESTIC|COMPOSE)_\w+)"`)

	for _, dir := range []string{"cmd/blixard/cli", "cmd/blixard/daemon", "cmd/blixard/local", "rpc", "vmm"} {
		for name, source := range readTree(t, dir, ".go") {
			if strings.HasSuffix(name, "_test.go") {
				continue
			}
			for _, match := range lookup.FindAllStringSubmatch(string(source), -1) {
				if variable := match[1]; !strings.Contains(page, code(variable)) && !slices.Contains(internal, variable) {
					t.Errorf("%s/%s reads %s: add it to otherVariables", dir, name, variable)
				}
			}
		}
	}
}

func TestProse(t *testing.T) {
	for _, c := range []struct{ name, text, want string }{
		{"a quoted command is code", "The VM's log: 'blixard logs'.", "The VM's log: `blixard logs`."},
		{"a flag is code, and a hyphen is not", "Read-only with --force.", "Read-only with `--force`."},
		{"a path is code, and a slash is not", "I/O in ~/.cache/x.", "I/O in `~/.cache/x`."},
		{"markup is escaped", "<name> or *", `&lt;name> or \*`},
	} {
		if got := prose(c.text); got != c.want {
			t.Errorf("%s: got %q, want %q", c.name, got, c.want)
		}
	}
}
