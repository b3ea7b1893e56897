package cli

import (
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/alecthomas/kong"
)

// verbsPage has the table of the verbs' meanings.
const verbsPage = "../../../docs/tools/reference/pages/commands.md.tmpl"

// findCommand returns the command or group with some words, or nil.
func findCommand(path string) *kong.Node {
	node := Grammar().Node
	for word := range strings.FieldsSeq(path) {
		node = findChild(node, word)
		if node == nil {
			return nil
		}
	}
	return node
}

// commandsByVerb returns the commands of the form NOUN VERB, except those whose names Compose has chosen.
func commandsByVerb() map[string][]*kong.Node {
	byVerb := map[string][]*kong.Node{}
	for _, command := range Grammar().Leaves(false) {
		if command.Parent.Parent != nil && command.Parent.Name != "compose" {
			byVerb[command.Name] = append(byVerb[command.Name], command)
		}
	}
	return byVerb
}

func TestEachSharedVerbHasAMeaning(t *testing.T) {
	page, err := os.ReadFile(verbsPage)
	if err != nil {
		t.Fatal(err)
	}
	var documented []string
	for _, cell := range regexp.MustCompile("(?m)^\\| `[^|]*").FindAllString(string(page), -1) {
		documented = append(documented, regexp.MustCompile("[a-z-]+").FindAllString(cell, -1)...)
	}

	byVerb := commandsByVerb()
	for verb, commands := range byVerb {
		if len(commands) > 1 && !slices.Contains(documented, verb) {
			t.Errorf("%s and %s share a verb: add its meaning to %s", pathOf(commands[0]), pathOf(commands[1]), verbsPage)
		}
	}
	for _, verb := range documented {
		if byVerb[verb] == nil && verb != "ls" {
			t.Errorf("%s explains %s, which no command has", verbsPage, verb)
		}
	}
}

func TestNoCommandHasASynonymOfAVerb(t *testing.T) {
	const refused = "show describe info view set edit change modify resize grow add new make run destroy drop revert undo"
	for verb, commands := range commandsByVerb() {
		firstWord, _, _ := strings.Cut(verb, "-")
		if slices.Contains(strings.Fields(refused), firstWord) {
			t.Errorf("%s: use a verb of %s", pathOf(commands[0]), verbsPage)
		}
	}
}

// lastArgument returns the last positional argument of a command, or an optional one if it has none.
func lastArgument(command *kong.Node) *kong.Value {
	if len(command.Positional) == 0 {
		return &kong.Value{}
	}
	return command.Positional[len(command.Positional)-1]
}

func TestCommandsObeyTheirVerbs(t *testing.T) {
	helpBegins := func(word string) func(*kong.Node) bool {
		return func(c *kong.Node) bool { return strings.HasPrefix(c.Help, word+" ") }
	}
	hasSibling := func(name string) func(*kong.Node) bool {
		return func(c *kong.Node) bool { return findChild(c.Parent, name) != nil }
	}

	rules := []struct {
		verb, rule string
		holds      func(*kong.Node) bool
	}{
		{"list", "lists", helpBegins("List")},
		{"list", "is also ls", func(c *kong.Node) bool { return findChild(c.Parent, "ls") == c }},
		{"list", "needs no argument", func(c *kong.Node) bool { return !lastArgument(c).Required }},

		{"get", "shows", helpBegins("Show")},
		{"get", "takes at most one name", func(c *kong.Node) bool { return len(c.Positional) <= 1 && !takesSeveral(c) }},

		{"inspect", "takes several names", takesSeveral},
		{"inspect", "has Docker's --format", func(c *kong.Node) bool { return hasFlagNamed(c.Flags, "format") }},
		{"inspect", "has Docker's exit codes", func(c *kong.Node) bool { return c.Tag.Has("docker") }},

		{"create", "creates", helpBegins("Create")},
		{"update", "changes", helpBegins("Change")},
		{"update", "takes its values as flags", func(c *kong.Node) bool {
			return len(c.Flags) > 0 && (len(c.Positional) <= 1 || !lastArgument(c).Required)
		}},

		{"delete", "deletes", helpBegins("Delete")},
		{"delete", "is also rm", func(c *kong.Node) bool {
			if c.Parent.Name == "vm" { // Docker's rm refuses a running VM, and its -v has another meaning
				return findChild(c.Parent, "rm") == nil
			}
			rm := findChild(c.Parent, "rm")
			return rm != nil && rm.Target.Type() == c.Target.Type()
		}},
		{"prune", "takes no names", func(c *kong.Node) bool { return len(c.Positional) == 0 }},
		{"remove", "undoes an invitation", hasSibling("invite")},

		{"enable", "has its opposite", hasSibling("disable")},
		{"enable", "is the only way to change the settings", func(c *kong.Node) bool { return !hasSibling("update")(c) }},
		{"use", "chooses from a list", hasSibling("list")},
	}

	byVerb := commandsByVerb()
	for _, r := range rules {
		if len(byVerb[r.verb]) == 0 {
			t.Errorf("no command has the verb %s", r.verb)
		}
		for _, command := range byVerb[r.verb] {
			if !r.holds(command) {
				t.Errorf("%s breaks a rule: %s %s", pathOf(command), r.verb, r.rule)
			}
		}
	}
}

func takesSeveral(command *kong.Node) bool {
	return len(command.Positional) > 0 && lastArgument(command).IsCumulative()
}

func TestDockersSpellingsShareTheImplementation(t *testing.T) {
	for spelling, canonical := range map[string]string{
		"start": "vm start", "stop": "vm stop", "restart": "vm restart", "pause": "vm pause", "unpause": "vm resume",
		"images": "image list", "pull": "image pull", "load": "image load", "tag": "image tag", "rmi": "image delete",
	} {
		if findCommand(spelling).Target.Type() != findCommand(canonical).Target.Type() {
			t.Errorf("%s and %s have different structs", spelling, canonical)
		}
	}
}

// The root has Docker's commands, nouns, and these few. Any other command belongs below its noun.
func TestRootHasFewCommandsOfItsOwn(t *testing.T) {
	own := []string{"status", "deploy", "web", "serve", "doctor"}
	dockersWithoutItsExitCodes := []string{"run", "events", "login", "logout", "completion", "version"}

	for _, command := range Grammar().Children {
		isDockers := command.Tag.Has("docker") || slices.Contains(dockersWithoutItsExitCodes, command.Name)
		if command.Leaf() && !isDockers && !slices.Contains(own, command.Name) {
			t.Errorf("%s belongs below a noun", command.Name)
		}
	}
}
