package main

import (
	"errors"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/blixard/blixard/vmm/testtier"
)

var smallRepository = map[string]string{
	"main.go":                "package main\n",
	"docs/README.md":         "# Manual\n\n- [Rules](spec/rules.md)\n- [Tutorial](start/tutorial.md)\n",
	"docs/start/tutorial.md": "# Tutorial\n\nRead [the rules](../spec/rules.md#leases), or go [back](../README.md).\n",
	"docs/spec/rules.md":     "# Rules\n\n## Leases\n",
}

// buildWith builds the site of smallRepository with text added to one of its files, and returns its directory.
func buildWith(t *testing.T, file, text string) (string, error) {
	t.Helper()
	testtier.SkipUnlessSlow(t) // it downloads mdBook; .ci/run also runs these tests
	const unavailable = 3
	mdbook, err := exec.Command("../../../scripts/setup", "--mdbook").Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == unavailable {
		t.Skipf("%s", exit.Stderr)
	}
	if err != nil {
		t.Fatal(err)
	}

	texts := maps.Clone(smallRepository)
	texts[file] += "\n" + text + "\n"
	repository := fstest.MapFS{}
	for name, content := range texts {
		repository[name] = &fstest.MapFile{Data: []byte(content)}
	}
	dir := t.TempDir()
	return dir, build(repository, strings.TrimSpace(string(mdbook)), dir)
}

func readBuilt(t *testing.T, dir, pattern string) string {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(names) != 1 {
		t.Fatalf("%s matches %v: %v", pattern, names, err)
	}
	content, err := os.ReadFile(names[0])
	if err != nil {
		t.Fatal(err)
	}
	return string(content)
}

func TestMistakesFailTheBuild(t *testing.T) {
	const page = "docs/start/tutorial.md"
	for _, c := range []struct{ name, file, text, want string }{
		{"missing page", page, "[a](gone.md)", "gone.md: the file does not exist"},
		{"missing source file", page, "[a](../../gone.go)", "gone.go: the file does not exist"},
		{"missing picture", page, `<img src="gone.svg">`, "gone.svg: the file does not exist"},
		{"missing heading of another page", page, "[a](../spec/rules.md#gone)", "#gone: the heading does not exist"},
		{"missing heading of the same page", page, "[a](#gone)", "#gone: the heading does not exist"},
		{"picture from another host", page, "![a](https://example.com/a.svg)", "from another host"},
		{"text that looks like HTML", page, "Type <name> here.", "<name>"},
		{"unlisted page", "docs/guides/new.md", "# New", "docs/guides/new.md is missing from the navigation"},
	} {
		t.Run(c.name, func(t *testing.T) {
			if _, err := buildWith(t, c.file, c.text); err == nil || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want an error with %q", err, c.want)
			}
		})
	}
}

func TestSiteAdaptsPagesOfGitHub(t *testing.T) {
	dir, err := buildWith(t, "docs/start/tutorial.md", "<!-- hidden\n\nzebra\n-->\n\n`<!-- walrus -->` is in [the source](../../main.go).")
	if err != nil {
		t.Fatal(err)
	}

	for _, file := range []string{"start/tutorial.html", "searchindex*.js"} {
		content := readBuilt(t, dir, file)
		if strings.Contains(content, "zebra") {
			t.Errorf("%s contains a comment", file)
		}
		if !strings.Contains(content, "walrus") {
			t.Errorf("%s has lost code that looks like a comment", file)
		}
	}
	if !strings.Contains(readBuilt(t, dir, "start/tutorial.html"), `href="`+sourceURL+`main.go"`) {
		t.Error("the link to a source file does not lead to the repository")
	}
	if _, after, _ := strings.Cut(readBuilt(t, dir, "toc.html"), "Tutorial"); !strings.Contains(after, "Rules") {
		t.Error("the navigation does not list start before spec")
	}
}
