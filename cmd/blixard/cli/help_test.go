package cli

import (
	"encoding/json"
	"maps"
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/version"
)

// wantFits fails the test unless a command line prints at most so many lines of 80 columns. It returns them.
func wantFits(t *testing.T, line string, maxLines int) string {
	t.Helper()
	t.Setenv("COLUMNS", "80")

	code, out := runOffline(t, line)
	if count := strings.Count(out, "\n"); code != 0 || count > maxLines {
		t.Errorf("%q: exit code %d and %d lines, want at most %d:\n%s", line, code, count, maxLines, out)
	}
	for printed := range strings.SplitSeq(out, "\n") {
		if len(printed) > 80 {
			t.Errorf("%q prints a long line: %s", line, printed)
		}
	}
	return out
}

func TestOverviewFitsOneScreen(t *testing.T) {
	for _, line := range []string{"", "-h", "--help"} {
		if out := wantFits(t, line, 24); out != overview {
			t.Errorf("%q prints:\n%s", line, out)
		}
	}
}

// expandChoices returns the commands of a phrase such as "volume|network ls|rm".
func expandChoices(phrase string) (paths []string) {
	nouns, verbs, _ := strings.Cut(phrase, " ")
	for noun := range strings.SplitSeq(nouns, "|") {
		for verb := range strings.SplitSeq(verbs, "|") {
			paths = append(paths, noun+" "+verb)
		}
	}
	return paths
}

func TestOverviewNamesRealCommands(t *testing.T) {
	var paths []string
	sections := strings.Split(overview, "\n\n")

	_, dockers, _ := strings.Cut(sections[1], "\n")
	for _, phrase := range regexp.MustCompile(`\s{2,}`).Split(strings.TrimSpace(dockers), -1) {
		paths = append(paths, expandChoices(phrase)...)
	}

	for _, line := range regexp.MustCompile(`(?m)^  (\w+) .*`).FindAllStringSubmatch(sections[2]+"\n"+sections[3], -1) {
		paths = append(paths, line[1])
		for _, verb := range regexp.MustCompile(`\((\w+)\)`).FindAllStringSubmatch(line[0], -1) {
			paths = append(paths, line[1]+" "+verb[1])
		}
		if _, other, found := strings.Cut(line[0], "See also "); found {
			paths = append(paths, strings.TrimSuffix(other, "."))
		}
	}

	if len(paths) < 50 {
		t.Errorf("found only %q", paths)
	}
	for _, path := range paths {
		if findCommand(path) == nil {
			t.Errorf("the overview names %q, which does not exist", path)
		}
	}
}

func TestFullHelpHasRareCommandsAndFlags(t *testing.T) {
	_, out := runOffline(t, "help")
	for _, want := range []string{"unpause", "--tls-cert", "Exit codes"} {
		if !strings.Contains(out, want) {
			t.Errorf("help lacks %s:\n%s", want, out)
		}
	}
}

func TestGroupAlonePrintsItsShortHelp(t *testing.T) {
	for _, group := range Grammar().Children {
		if group.Leaf() {
			continue
		}

		out := wantFits(t, group.Name, 42)
		if _, withFlag := runOffline(t, group.Name+" --help"); out != withFlag {
			t.Errorf("%s alone prints:\n%s", group.Name, out)
		}
	}

	if _, out := runOffline(t, "volume"); !strings.Contains(out, "volume delete (rm)") {
		t.Errorf("the help does not show Docker's rm:\n%s", out)
	}
}

func TestUndoHasEachRestoreAndRollback(t *testing.T) {
	table := wantFits(t, "help undo", 24)

	count := 0
	for _, command := range Grammar().Leaves(false) {
		if command.Name != "restore" && command.Name != "rollback" {
			continue
		}
		count++

		path := pathOf(command)
		if !strings.Contains(table, "  "+path+"  ") {
			t.Errorf("the table lacks %s:\n%s", path, table)
		}
		if _, help := runOffline(t, path+" --help"); !strings.Contains(help, "blixard help undo") {
			t.Errorf("the help of %s does not refer to the table:\n%s", path, help)
		}
	}
	if count != len(Undos) {
		t.Errorf("the table has %d commands, and the grammar %d", len(Undos), count)
	}
}

func TestVersionPrintsOnlyItsOwnFields(t *testing.T) {
	_, out := runOffline(t, "version -o json")
	checkOutput(t, []string{"version"}, out)

	var got map[string]any
	want := map[string]any{"version": version.Number(), "commit": version.Commit()}
	if err := json.Unmarshal([]byte(out), &got); err != nil || !maps.Equal(got, want) {
		t.Errorf("got %s (%v), want %v", out, err, want)
	}

	if _, out := runOffline(t, "--version"); !strings.HasPrefix(out, "blixard "+version.Number()) {
		t.Errorf("--version prints %s", out)
	}
}
