package cli

import (
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

func TestNarrowGrammarHasTheWholeCommand(t *testing.T) {
	for _, want := range Grammar().Leaves(false) {
		var words []string
		for n := want; n.Parent != nil; n = n.Parent {
			words = append([]string{n.Name}, words...)
		}
		args := append([]string{"--context", "run"}, words...)
		root := newParser(new(rootCmd), kong.IgnoreFields(otherCommands(reflect.TypeFor[rootCmd](), args)...)).Model
		found := false
		for _, got := range root.Leaves(false) {
			found = found || (got.Summary() == want.Summary() && fmt.Sprint(got.AllFlags(false)) == fmt.Sprint(want.AllFlags(false)))
		}
		if !found || len(root.Children) != 1 {
			t.Errorf("%s: found %t among %d commands", strings.Join(words, " "), found, len(root.Children))
		}
	}
}
