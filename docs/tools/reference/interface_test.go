package main

// The interface of a release is all names that a script, a flake or a dashboard can use. Each name has facts on which
// its users rely, such as the type of its value. The release stores one line for each name:
//
//	flag | blixard logs --tail | takes string
//
// Later versions keep each name and each fact, and may add others. The exceptions are in the changelog, where users
// look for them, and nowhere else.

import (
	"flag"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

var storeInterface = flag.String("store-interface", "", "the file to which TestStoreInterface writes the interface of this source")

const (
	interfaceFile  = "interface.txt"
	fieldSeparator = " | "
)

// These facts restrict a name, so losing them is harmless, and gaining them is a change.
const (
	factRequired = "is required"
	factAlias    = "is an alias"
)

// The facts with these prefixes end with another name, or with its last word.
const (
	prefixMeans = "means "
	prefixReads = "reads "
)

// kinds has the function that derives each kind of name from the code.
var kinds = map[string]func(t *testing.T) names{
	"alert":        listAlerts,
	"command":      listCommands,
	"compose-key":  listComposeKeys,
	"exit-code":    listExitCodes,
	"flag":         listFlags,
	"flake-output": listFlakeOutputs,
	"json":         listJSON,
	"metric":       listMetrics,
	"nix-option":   listNixOptions,
	"spec-key":     listSpecKeys,
	"variable":     listVariables,
}

// names maps each name of one kind to its facts. A name continues that of its parent after a space, a dot or a bracket.
type names map[string][]string

func (n names) add(name string, facts ...string) {
	n[name] = slices.Compact(slices.Sorted(slices.Values(append(n[name], facts...))))
}

func isBelow(name, parent string) bool {
	rest, found := strings.CutPrefix(name, parent)
	return found && strings.IndexAny(rest, " .[") == 0
}

func TestInterfaceOfReleaseRemains(t *testing.T) {
	releases, _ := filepath.Glob(filepath.Join(root, "testdata/releases/[0-9]*"))
	if len(releases) == 0 {
		t.Fatal("testdata/releases has no release: run scripts/store-release")
	}
	changelog := readText(t, filepath.Join(root, "CHANGELOG.md"))

	for _, release := range releases {
		version := filepath.Base(release)
		stored := readInterface(t, filepath.Join(release, interfaceFile))
		notes := readUpgradeNotes(changelog, version)

		for _, kind := range slices.Sorted(maps.Keys(stored)) {
			t.Run(version+"/"+kind, func(t *testing.T) {
				t.Parallel()
				for _, problem := range findBreaks(stored[kind], kinds[kind](t), notes) {
					t.Error(problem)
				}
				if t.Failed() {
					t.Log("Keep the name as it was. If users gain from the change, see docs/dev/compatibility.md.")
				}
			})
		}
	}
}

// TestStoreInterface is a step of scripts/store-release, which runs it in the source of the release.
func TestStoreInterface(t *testing.T) {
	if *storeInterface == "" {
		t.Skip("scripts/store-release runs this test")
	}
	t.Cleanup(func() {
		if t.Skipped() {
			t.Error("the interface can't be stored without the kind that was skipped")
		}
	})

	var text strings.Builder
	for _, kind := range slices.Sorted(maps.Keys(kinds)) {
		listed := kinds[kind](t)
		if kind == "variable" {
			dropInternalVariables(t, listed)
		}
		if len(listed) == 0 {
			t.Fatalf("found no name of the kind %s", kind)
		}
		for _, name := range slices.Sorted(maps.Keys(listed)) {
			fmt.Fprintln(&text, strings.Join(append([]string{kind, name}, listed[name]...), fieldSeparator))
		}
	}
	if err := os.WriteFile(*storeInterface, []byte(text.String()), 0o644); err != nil {
		t.Fatal(err)
	}
}

// readInterface returns the names of a release by their kinds.
func readInterface(t *testing.T, file string) map[string]names {
	t.Helper()
	stored := map[string]names{}
	for line := range strings.Lines(readText(t, file)) {
		fields := strings.Split(strings.TrimSpace(line), fieldSeparator)
		kind := fields[0]
		if len(fields) < 2 || kinds[kind] == nil {
			t.Fatalf("%s has the line %q, which is not a known kind and a name", file, line)
		}

		if stored[kind] == nil {
			stored[kind] = names{}
		}
		stored[kind].add(fields[1], fields[2:]...)
	}
	return stored
}

func readText(t *testing.T, file string) string {
	t.Helper()
	text, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

// upgradeNotes has the names in the column "what changes" of the changelog. The other column has the remedy, whose
// names must keep working.
type upgradeNotes struct {
	mentioned []string
	removed   []string // the subjects of "is removed" or "is renamed"
}

var (
	codeSpan      = regexp.MustCompile("`([^`]+)`")
	removalPhrase = regexp.MustCompile("` (?:is|are) (?:removed|renamed)")
)

// readUpgradeNotes reads the sections "When you upgrade" of all versions after a release.
func readUpgradeNotes(changelog, release string) (notes upgradeNotes) {
	later, _, _ := strings.Cut(changelog, "\n## "+release+"\n")

	heading := ""
	for line := range strings.Lines(later) {
		if strings.HasPrefix(line, "#") {
			heading = strings.TrimSpace(line)
		}
		row, isRow := strings.CutPrefix(line, "| ")
		if !isRow || heading != "### When you upgrade" {
			continue
		}

		change, _, _ := strings.Cut(row, " | ")
		notes.mentioned = append(notes.mentioned, codeSpans(change)...)
		if verb := removalPhrase.FindStringIndex(change); verb != nil {
			notes.removed = append(notes.removed, codeSpans(change[:verb[1]])...)
		}
	}
	return notes
}

func codeSpans(markdown string) (spans []string) {
	for _, match := range codeSpan.FindAllStringSubmatch(markdown, -1) {
		spans = append(spans, match[1])
	}
	return spans
}

// removes reports whether the notes remove a name, or one above it.
func (u upgradeNotes) removes(name string) bool {
	return slices.ContainsFunc(u.removed, func(removed string) bool { return name == removed || isBelow(name, removed) })
}

// removesTargetOf reports whether a fact refers to a name that the notes remove. So -d can stay when --disk is renamed.
func (u upgradeNotes) removesTargetOf(fact string) bool {
	return slices.ContainsFunc(u.removed, func(removed string) bool {
		lastWord := removed[strings.LastIndex(removed, " ")+1:]
		return fact == prefixMeans+lastWord || fact == prefixReads+lastWord
	})
}

// findBreaks returns a sentence for each difference that may break a user of the release, and that the notes don't announce.
func findBreaks(release, present names, notes upgradeNotes) (problems []string) {
	report := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }

	for _, name := range slices.Sorted(maps.Keys(release)) {
		before := release[name]
		now, exists := present[name]
		hasBecomeAlias := slices.Contains(now, factAlias) && !slices.Contains(before, factAlias)
		lost := slices.DeleteFunc(slices.Clone(before), func(fact string) bool {
			isRestriction := fact == factRequired || fact == factAlias
			return isRestriction || slices.Contains(now, fact) || notes.removesTargetOf(fact)
		})

		switch {
		case notes.removes(name):
			if exists {
				report("`%s` still exists, although the changelog removes it", name)
			}
		case !exists:
			report("`%s` is gone, and the changelog lacks \"`%[1]s` is removed\"", name)
		case hasBecomeAlias:
			report("`%s` stays behind as an alias", name)
		case len(lost) > 0 && !slices.Contains(notes.mentioned, name):
			report("`%s` has lost %q and now has %q, and the changelog does not name it", name, lost, now)
		}
	}

	for _, name := range slices.Sorted(maps.Keys(present)) {
		hasBecomeRequired := slices.Contains(present[name], factRequired) && !slices.Contains(release[name], factRequired)
		if hasBecomeRequired && release.hasParentOf(name) && !slices.Contains(notes.mentioned, name) {
			report("`%s` is now required, and the changelog does not name it", name)
		}
	}
	return problems
}

// hasParentOf reports whether any name is, or is below, the parent of a name. Only then can a user have left that name out.
func (n names) hasParentOf(name string) bool {
	parent := name[:max(0, strings.LastIndexAny(name, " ."))]
	parent = strings.TrimSuffix(parent, ".*")
	for other := range n {
		if other == parent || isBelow(other, parent) {
			return true
		}
	}
	return false
}
