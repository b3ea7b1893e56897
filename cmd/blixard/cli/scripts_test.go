package cli

import (
	"io"
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/clitest"
)

// No compiler checks the command lines in units, hooks, scripts and the web console. A stale name in
// blixard-guests.service, for example, would stop no guest when the machine is switched off.

// readSources returns the files below some paths of the repository by their names, except those of Go.
func readSources(t *testing.T, roots ...string) map[string]string {
	t.Helper()
	repository := os.DirFS("../../..")
	sources := map[string]string{}
	read := func(name string, entry fs.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() || strings.HasSuffix(name, ".go") {
			return err
		}
		text, err := fs.ReadFile(repository, name)
		sources[name] = string(text)
		return err
	}

	for _, root := range roots {
		if err := fs.WalkDir(repository, root, read); err != nil {
			t.Fatal(err)
		}
	}
	return sources
}

func TestCommandsOfUnitsAndHooksParse(t *testing.T) {
	parser := newParser(new(rootCmd), kong.Writers(io.Discard, io.Discard))
	execKey := regexp.MustCompile(`^Exec\w+=[-@:+!]*`)
	redirection := regexp.MustCompile(`\d*>\S+`)

	var selected []string
	for name, text := range readSources(t, "cmd/blixard/packaging/systemd", "cmd/blixard/packaging/hooks") {
		for line := range strings.SplitSeq(text, "\n") {
			for _, words := range shellWords(redirection.ReplaceAllString(execKey.ReplaceAllString(line, ""), "")) {
				if words[0] != "blixard" {
					continue
				}

				parsed, err := parser.Parse(words[1:])
				if err != nil {
					t.Errorf("%s: %s: %v", name, line, err)
					continue
				}
				selected = append(selected, pathOf(parsed.Selected()))
			}
		}
	}

	for _, want := range []string{"serve", "node stop", "node stop-vms"} {
		if !slices.Contains(selected, want) {
			t.Errorf("no unit or hook runs %s, only %q", want, selected)
		}
	}
}

// Scripts build their arguments from variables, so this test checks only the commands and the flags.
func TestScriptsNameRealCommands(t *testing.T) {
	commandLine := regexp.MustCompile("(?:^|[\\s=('\"`]|bin/)(blixard [a-z][^\n|;&()<>'\"`#]*)")
	notCommand := regexp.MustCompile(`^blixard (machine \$|vsock \$|import Client$|with the|in such|that wrote|cluster: |blixard$)`)

	sources := readSources(t, "scripts", "justfile", ".ci", ".github", "flake.nix", "nixflake", "web/src", "web/test",
		"cmd/blixard/packaging", "cmd/blixard/e2e/manual", "docs/monitoring", "proto/blixard", "CHANGELOG.md", "SECURITY.md")
	count := 0
	for name, text := range sources {
		for _, match := range commandLine.FindAllStringSubmatch(text, -1) {
			line, _, _ := strings.Cut(match[1], " sh ") // the rest is a guest's
			if notCommand.MatchString(line) {
				continue
			}

			count++
			for _, wrong := range clitest.WrongAdvice(Grammar().Node, nil, line) {
				t.Errorf("%s: %s: %s", name, line, wrong)
			}
		}
	}
	if count < 80 {
		t.Errorf("found only %d command lines", count)
	}
}

func TestUnitsNameRealManPages(t *testing.T) {
	page := regexp.MustCompile(`blixard-([a-z-]+)\(1\)`)
	for name, text := range readSources(t, "cmd/blixard/packaging") {
		for _, match := range page.FindAllStringSubmatch(text, -1) {
			if command := findCommand(match[1]); command == nil || command.Hidden {
				t.Errorf("%s: there is no page %s", name, match[0])
			}
		}
	}
}

// The console shows the command for each view and action, which its source has as a list of words.
func TestWebConsoleShowsRealCommands(t *testing.T) {
	wordList := regexp.MustCompile(`(?s)(?:\bcommand(?:=\{|: \([^)]*\) =>)[^\[]*|return )\[\s*("[a-z].*?)\][,;)}]*(?:\n|[ >])`)
	leadingWords := regexp.MustCompile(`^(?:"[a-z][a-z-]*",?\s*)+`)
	flag := regexp.MustCompile(`"--?[a-z][a-z-]*`)
	unquote := strings.NewReplacer(`"`, "", ",", " ")

	count := 0
	for name, text := range readSources(t, "web/src") {
		for _, match := range wordList.FindAllStringSubmatch(text, -1) {
			isOtherList := strings.HasPrefix(match[0], "return") && !strings.HasPrefix(match[1], `"run"`)
			if isOtherList {
				continue
			}

			count++
			flags := strings.Join(flag.FindAllString(match[1], -1), " ")
			line := unquote.Replace("blixard " + leadingWords.FindString(match[1]) + " " + flags)
			for _, wrong := range clitest.WrongAdvice(Grammar().Node, nil, line) {
				t.Errorf("%s: %s: %s", name, line, wrong)
			}
		}
	}
	if count < 45 {
		t.Errorf("found only %d commands", count)
	}
}
