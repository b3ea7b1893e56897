package cli

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/clitest"

	"github.com/alecthomas/kong"
)

var (
	consoleBlock = regexp.MustCompile("(?s)```console\n(.*?)```")
	codeBlock    = regexp.MustCompile("(?s)```.*?```")
	codeSpan     = regexp.MustCompile("`[^`\n]+`")
	twoWords     = regexp.MustCompile(`^[a-z]+ [a-z][a-z-]*( |$)`)
	prompt       = regexp.MustCompile(`^(?:[a-z0-9]+)?\$ `)
	assignment   = regexp.MustCompile(`^[A-Za-z_]+=`)
)

// shellWords splits a line of a shell into its commands and their words. Quotes, comments and
// separators of commands are supported, which is enough for the documentation.
func shellWords(line string) (commands [][]string) {
	var words []string
	var word strings.Builder
	quote := rune(0)
	open := false
	depth := 0
	endWord := func() {
		if open {
			words = append(words, word.String())
		}
		word.Reset()
		open = false
	}
	endCommand := func() {
		endWord()
		if len(words) > 0 {
			commands = append(commands, words)
		}
		words = nil
	}
	for _, r := range line {
		switch {
		case quote != 0:
			if r == quote {
				quote = 0
				continue
			}
			word.WriteRune(r)
		case r == '\'' || r == '"':
			quote = r
			open = true
		case r == '(':
			depth++
			word.WriteRune(r)
		case r == ')':
			depth--
			word.WriteRune(r)
		case depth > 0:
			word.WriteRune(r)
		case r == ' ':
			endWord()
		case r == '#' && !open:
			endCommand()
			return commands
		case strings.ContainsRune("|;&>", r):
			endCommand()
		default:
			open = true
			word.WriteRune(r)
		}
	}
	endCommand()
	return commands
}

// The command line accepts every command of the README and of docs, in console blocks and in
// sentences.
func TestDocumentedCommandsParse(t *testing.T) {
	pages, err := filepath.Glob("../../../docs/*.md")
	if err != nil {
		t.Fatal(err)
	}
	nested, err := filepath.Glob("../../../docs/*/*.md")
	if err != nil {
		t.Fatal(err)
	}
	pages = append(pages, nested...)

	root := Grammar().Node
	parsed := 0
	k := newParser(new(rootCmd), kong.Writers(io.Discard, io.Discard))
	for _, page := range append(pages, "../../../README.md", "../../../CONTRIBUTING.md") {
		b, err := os.ReadFile(page)
		if err != nil {
			t.Fatal(err)
		}
		for _, block := range consoleBlock.FindAllStringSubmatch(string(b), -1) {
			for line := range strings.Lines(block[1]) {
				line = strings.TrimSpace(line)
				if !prompt.MatchString(line) {
					continue
				}
				for _, args := range shellWords(prompt.ReplaceAllString(line, "")) {
					for len(args) > 0 && assignment.MatchString(args[0]) {
						args = args[1:]
					}
					if len(args) == 0 || args[0] != "blixard" {
						continue
					}
					if _, err := k.Parse(args[1:]); err != nil {
						t.Errorf("%s: %s: %v", page, line, err)
					}
					parsed++
				}
			}
		}
		for _, span := range codeSpan.FindAllString(codeBlock.ReplaceAllString(string(b), ""), -1) {
			text := strings.Trim(span, "`")
			if !strings.HasPrefix(text, "blixard ") && clitest.FindSubcommand(root, strings.Fields(text + " x")[0]) == nil {
				continue
			}
			if twoWords.MatchString(text) && !strings.HasPrefix(text, "blixard ") {
				text = "blixard " + text // so that the second word must be a command, too
			}
			for _, wrong := range clitest.WrongAdvice(root, nil, text) {
				t.Errorf("%s: %s: %s", page, span, wrong)
			}
		}
	}
	if parsed < 80 {
		t.Errorf("only %d commands are documented", parsed)
	}
}

func TestShellWords(t *testing.T) {
	for line, want := range map[string]string{
		`blixard exec web -- uname -a       # a comment`: `[[blixard exec web -- uname -a]]`,
		`blixard vm list -o json | jq -r '.vms[] | x'`:   `[[blixard vm list -o json] [jq -r .vms[] | x]]`,
		`a && b "$(c d)" &`:                              `[[a] [b $(c d)]]`,
	} {
		if got := strings.Join(strings.Fields(fmt.Sprint(shellWords(line))), " "); got != want {
			t.Errorf("%s: %s, want %s", line, got, want)
		}
	}
}
