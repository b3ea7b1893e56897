package main

import (
	"errors"
	"fmt"
	"path"
	"regexp"
	"slices"
	"strings"
)

const indexPage = "README.md"

// sections are the directories of docs, in the order of the navigation.
var sections = []struct{ dir, title string }{
	{"start", "Get started"},
	{"guides", "Guides"},
	{"concepts", "Concepts"},
	{"reference", "Reference"},
	{"spec", "Specification"},
	{"dev", "Development"},
}

var (
	titlePattern = regexp.MustCompile(`(?m)^# (.+)`)

	// An entry of a table of contents is a row of a table, or an item of a list with its indented lines.
	entryPattern = regexp.MustCompile(`(?m)^(\||[-*] |\d+\. ).*(\n +.*)*`)
)

// navigation returns mdBook's SUMMARY.md. It follows the tables of contents that readers on GitHub use, so that no
// second list must be kept. The pages of a section are listed by its README.md or by the front page, and those of
// a directory such as reference/commands by reference/commands.md. The error names the pages that none of them lists.
func (m manual) navigation() (string, error) {
	var summary strings.Builder
	fmt.Fprintf(&summary, "[%s](%s)\n", m.title(indexPage), indexPage)
	listed := map[string]bool{indexPage: true}

	var add func(indent string, pages []string)
	add = func(indent string, pages []string) {
		for _, page := range pages {
			if listed[page] || m.files[page] == nil {
				continue
			}
			listed[page] = true
			fmt.Fprintf(&summary, "%s- [%s](%s)\n", indent, m.title(page), page)
			add(indent+"  ", m.entries(page, strings.TrimSuffix(page, ".md")))
		}
	}
	for _, page := range m.entries(indexPage, ".") {
		if !listed[page] {
			listed[page] = true
			fmt.Fprintf(&summary, "[%s](%s)\n", m.title(page), page)
		}
	}
	for _, section := range sections {
		fmt.Fprintf(&summary, "\n# %s\n\n", section.title)
		index := path.Join(section.dir, indexPage)
		add("", slices.Concat([]string{index}, m.entries(index, section.dir), m.entries(indexPage, section.dir)))
	}

	var problems []error
	for _, page := range m.pages() {
		if !listed[page] {
			problems = append(problems, fmt.Errorf("docs/%s is missing from the navigation: "+
				"add it to a list or table in docs/README.md, or in the README.md of its directory", page))
			add("", []string{page}) // otherwise each link to the page would be reported too
		}
	}
	return summary.String(), errors.Join(problems...)
}

// entries returns the pages of dir to which the lists and tables of a page link, in their order.
func (m manual) entries(contents, dir string) (pages []string) {
	for _, entry := range entryPattern.FindAllString(m.text(contents), -1) {
		for _, link := range linkPattern.FindAllStringSubmatch(entry, -1) {
			if target, _, _ := resolve(contents, link[1]); path.Dir(target) == dir && path.Ext(target) == ".md" {
				pages = append(pages, target)
			}
		}
	}
	return pages
}

func (m manual) title(page string) string {
	if match := titlePattern.FindStringSubmatch(m.text(page)); match != nil {
		return match[1]
	}
	return page
}
