// Package docs_test checks that the pages agree with each other and with the code.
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

// Links between pages lead to existing files and headings.
func TestLinksHaveTargets(t *testing.T) {
	pages, err := filepath.Glob("*.md")
	if err != nil {
		t.Fatal(err)
	}
	nested, err := filepath.Glob("*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	pages = append(pages, nested...)

	link := regexp.MustCompile(`\]\(([^)\s]+)\)`)
	links := 0
	for _, page := range append(pages, "../README.md", "../CONTRIBUTING.md", "../CHANGELOG.md", "../SECURITY.md") {
		text, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, l := range link.FindAllStringSubmatch(string(text), -1) {
			if strings.Contains(l[1], "://") {
				continue
			}
			links++
			file, heading, _ := strings.Cut(l[1], "#")
			target := filepath.Join(filepath.Dir(page), file)
			if file == "" {
				target = page
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s: %s: %v", page, l[1], err)
			} else if heading != "" && !slices.Contains(headingAnchors(t, target), heading) {
				t.Errorf("%s: %s has no heading #%s", page, target, heading)
			}
		}
	}
	if links < 50 {
		t.Errorf("found only %d links", links)
	}
}

// headingAnchors returns the anchors of a page's headings, as GitHub makes them.
func headingAnchors(t *testing.T, page string) (list []string) {
	text, err := os.ReadFile(page)
	if err != nil {
		t.Fatal(err)
	}
	for line := range strings.Lines(string(text)) {
		if title, ok := strings.CutPrefix(strings.TrimLeft(line, "#"), " "); ok && strings.HasPrefix(line, "#") {
			title = regexp.MustCompile(`[^\w\- ]`).ReplaceAllString(strings.ToLower(strings.TrimSpace(title)), "")
			list = append(list, strings.ReplaceAll(title, " ", "-"))
		}
	}
	return list
}

func TestReadmeShowsComposeFileOfDemo(t *testing.T) {
	readme, err := os.ReadFile("../README.md")
	if err != nil {
		t.Fatal(err)
	}
	compose, err := os.ReadFile("../testdata/demo/compose.yaml")
	if err != nil {
		t.Fatal(err)
	}

	if !strings.Contains(string(readme), "```yaml\n"+string(compose)+"```") {
		t.Errorf("README.md has no block with testdata/demo/compose.yaml:\n%s", compose)
	}
}

// Messages, units and comments name pages by their paths, under which the packages install them too.
func TestCodeNamesExistingPages(t *testing.T) {
	repository := os.DirFS("..")
	page := regexp.MustCompile(`docs/[\w/-]+\.md`)
	check := func(name string, _ fs.DirEntry, err error) error {
		isSource := slices.Contains([]string{".go", ".service", ".toml", ".nix", ".proto"}, filepath.Ext(name))
		if err != nil || !isSource || strings.HasSuffix(name, "_test.go") {
			return err
		}

		source, err := fs.ReadFile(repository, name)
		for _, path := range page.FindAllString(string(source), -1) {
			if _, err := fs.Stat(repository, path); err != nil {
				t.Errorf("%s names %s, which does not exist", name, path)
			}
		}
		return err
	}
	for _, dir := range []string{"cmd/blixard", "core", "nixflake", "proto", "rpc", "vmm"} {
		if err := fs.WalkDir(repository, dir, check); err != nil {
			t.Fatal(err)
		}
	}
}
