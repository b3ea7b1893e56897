package advice_test

import (
	"os/exec"
	"slices"
	"strings"
	"testing"
	"unicode"

	"github.com/blixard/blixard/proto/advice"
)

var words = []struct{ name, value, want string }{
	{"a name", "db", "db"},
	{"an image", "example.test/shop/db:17@sha256:ab", "example.test/shop/db:17@sha256:ab"},
	{"letters of any language", "/srv/büro", "/srv/büro"},
	{"nothing", "", `""`},
	{"spaces", "my  file", `"my  file"`},
	{"a flake", ".#db", `".#db"`},
	{"a home directory", "~/data", `"~/data"`},
	{"a pattern", "*.db", `"*.db"`},
	{"a program for zsh", "=ls", `"=ls"`},
	{"a second command", "a; echo b", `"a; echo b"`},
	{"an apostrophe", "bob's", `"bob's"`},
	{"substitutions", "$(echo a)`echo b`", "\"\\$(echo a)\\`echo b\\`\""},
	{"quotes and backslashes", `a"\`, `"a\"\\"`},
	{"the history", "a!!", `"a"\!\!`},
	{"a second line", "a\nb", `"a"$'\012'"b"`},
	{"a terminal's escape", "\x1b[2J", `$'\033'"[2J"`},
	{"reversed text", "\u202e", `$'\342\200\256'`},
	{"invalid UTF-8", "a\xff", `"a"$'\377'`},
}

func TestWord(t *testing.T) {
	for _, c := range words {
		got := advice.Word(c.value)
		if got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
		if strings.ContainsFunc(got, func(r rune) bool { return !unicode.IsPrint(r) }) {
			t.Errorf("%s: %q is not printable", c.name, got)
		}
	}
}

func TestShellReadsTheSameWords(t *testing.T) {
	var want []string
	for _, c := range words {
		want = append(want, c.value)
	}
	for b := 1; b < 256; b++ {
		character := string([]byte{byte(b)})
		want = append(want, character, "a"+character+"b")
	}

	line := advice.Command{"printf", `%s\0`}.With(want...).String()
	output, err := exec.Command("bash", "-c", line).Output()
	if err != nil {
		t.Fatal(err)
	}
	got := strings.Split(strings.TrimSuffix(string(output), "\x00"), "\x00")
	if !slices.Equal(got, want) {
		t.Errorf("the shell has read %q, want %q", got, want)
	}
}

func TestCommandInSentence(t *testing.T) {
	got := "run " + advice.Blixard("cp", "db:/data/my file", advice.Path("-out")).Quoted()
	if want := `run 'blixard cp "db:/data/my file" ./-out'`; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
