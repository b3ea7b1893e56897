package text

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/proto/advice"
)

func TestValuesInCommandsAreWords(t *testing.T) {
	for name, c := range map[string]struct{ format, want string }{
		"a command in quotes":    {"run 'blixard cp %[1]s .' now", `run 'blixard cp "a b" .' now`},
		"another program":        {"'touch %[1]s/x' creates it", `'touch "a b"/x' creates it`},
		"only a command":         {"blixard image pull %[1]s", `blixard image pull "a b"`},
		"a flag":                 {"add --volume %[1]s:%[1]s to keep %[1]s", `add --volume "a b":"a b" to keep a b`},
		"text between commands":  {"run 'blixard ps' for %[1]s, or 'blixard status'", "run 'blixard ps' for a b, or 'blixard status'"},
		"text with apostrophes":  {"the VM's %[1]s can't move", "the VM's a b can't move"},
		"several words":          {"'blixard node label HOST %[1]v'", "'blixard node label HOST a b'"},
		"a quoted value in text": {"%[1]q is missing: 'blixard cp %[1]s .'", `"a b" is missing: 'blixard cp "a b" .'`},
	} {
		if got := new(Template).fillFormat(c.format, []string{"a b"}); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

// The test finds commands by another rule than the templates do: from the name of the program to the next quote.
func TestNoTemplatePutsRawValueIntoCommand(t *testing.T) {
	const value = "$(value)"
	values := slices.Repeat([]string{value}, 9)

	for _, name := range slices.Sorted(maps.Keys(templates)) {
		template := templates[name]
		for _, format := range []string{template.message, template.advice} {
			sentence := template.fillFormat(strings.ReplaceAll(format, "]v", "]q"), values) // the caller quotes those
			for _, rest := range strings.Split(sentence, "blixard ")[1:] {
				command, _, _ := strings.Cut(strings.ReplaceAll(rest, "`", "'"), "'")
				if strings.Contains(strings.ReplaceAll(command, `"`+value, ""), " "+value) {
					t.Errorf("%s: blixard %s", name, command)
				}
			}
		}
	}
}

func TestLongPathStaysWholeInCommand(t *testing.T) {
	path := "/" + strings.Repeat("directory/", 50) + "data"
	for _, marker := range []string{HostPathNotShared.With(path), ReuseFlags.With(path), Unshare.With(Words.With("db", path))} {
		if got := Sentence(marker); !strings.Contains(got, " "+path) {
			t.Errorf("the path is cut: %s", got)
		}
	}
}

func TestValueCannotSupplyTheNextArgument(t *testing.T) {
	hostile := "n1" + string(begin) + "Words" + string(end) + string(next) + "other"
	if got := Sentence(CPUDiffersUseModel.With(hostile, "db", "v2")); !strings.Contains(got, "'blixard vm update db --now --cpu-model v2'") {
		t.Error(got)
	}
}

func TestRemedyOfHostIsShownAfterItsCause(t *testing.T) {
	stored := advice.CreateDirectory.With("/srv/my data").After("it is missing")
	want := `it is missing; mount or restore it, or begin with an empty directory: mkdir -p "/srv/my data"`
	if got := Sentence(stored); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
