package main

import (
	"slices"
	"strings"
	"testing"
)

func TestShortFlagFollowsItsRenamedFlag(t *testing.T) {
	release := names{"vm --disk": nil, "vm -d": {factAlias, "means --disk"}}
	present := names{"vm --size": nil, "vm -d": {factAlias, "means --size"}}
	if problems := findBreaks(release, present, upgradeNotes{removed: []string{"vm --disk"}}); len(problems) > 0 {
		t.Errorf("got %q", problems)
	}
}

func TestOnlyAnnouncedChangesOfTheInterfacePass(t *testing.T) {
	const size = "takes size"
	release := names{"vm": nil, "vm --disk": {size}}
	changed := names{"vm": nil, "vm --disk": {"takes integer"}}
	renamed := names{"vm": nil, "vm --size": {size}}
	aliased := names{"vm": nil, "vm --size": {size}, "vm --disk": {factAlias, size}}
	withRequired := names{"vm": nil, "vm --disk": {size}, "vm --size": {factRequired}}

	upgrade := func(change string) string {
		return "## 0.2.0\n### When you upgrade\n| " + change + " | Use `vm --size`. |\n## 0.1.0\n"
	}
	const renaming = "`vm --disk` is renamed to `vm --size`."

	for _, c := range []struct {
		name      string
		present   names
		changelog string
		want      string // the start of the only problem
	}{
		{"additions are free", names{"vm": nil, "vm --disk": {"repeats", size}, "vm --size": nil}, "", ""},
		{"a name must stay", renamed, "", "`vm --disk` is gone"},
		{"a fact must stay", changed, "", "`vm --disk` has lost"},
		{"a name must stay optional", names{"vm": nil, "vm --disk": {factRequired, size}}, "", "`vm --disk` is now required"},
		{"a new name must be optional", withRequired, "", "`vm --size` is now required"},
		{"a new parent may require a name", names{"vm": nil, "vm --disk": {size}, "pod --size": {factRequired}}, "", ""},

		{"the changelog allows a renaming", renamed, upgrade(renaming), ""},
		{"the changelog allows a change", changed, upgrade("`vm --disk` takes MiB."), ""},
		{"a removal covers the names below", names{}, upgrade("`vm` is removed."), ""},
		{"a removal does not cover a longer word", renamed, upgrade("`vm --d` is removed."), "`vm --disk` is gone"},
		{"a mention is not a removal", renamed, upgrade("`vm --disk` takes MiB."), "`vm --disk` is gone"},
		{"only a name can be removed", release, upgrade("With `vm`, old disks are removed."), ""},
		{"a mention does not cover the names below", changed, upgrade("`vm` is faster."), "`vm --disk` has lost"},
		{"a remedy is not a mention", withRequired, upgrade("Disks are larger."), "`vm --size` is now required"},
		{"other sections don't count", renamed, "## 0.2.0\n### New\n| " + renaming + " | |\n## 0.1.0\n", "`vm --disk` is gone"},
		{"the notes of the release itself don't count", renamed, "\n## 0.1.0\n" + upgrade(renaming), "`vm --disk` is gone"},

		{"a removed name must not stay", aliased, upgrade(renaming), "`vm --disk` still exists"},
		{"a name must not become an alias", aliased, upgrade("`vm --disk` is now `vm --size`."), "`vm --disk` stays behind"},
	} {
		t.Run(c.name, func(t *testing.T) {
			problems := findBreaks(release, c.present, readUpgradeNotes(c.changelog, "0.1.0"))
			var want []string
			if c.want != "" {
				want = []string{c.want}
			}
			if !slices.EqualFunc(problems, want, strings.HasPrefix) {
				t.Errorf("got %q, want %q", problems, want)
			}
		})
	}
}
