package e2e

import (
	"bytes"
	"encoding/json"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/clitest"

	"github.com/santhosh-tekuri/jsonschema/v6"
)

// outputSchemas returns the compiled schema of each command's output.
var outputSchemas = sync.OnceValue(func() map[string]*jsonschema.Schema {
	b, err := os.ReadFile("../../../docs/reference/output.schema.json")
	if err != nil {
		panic(err)
	}
	schema, err := jsonschema.UnmarshalJSON(bytes.NewReader(b))
	if err != nil {
		panic(err)
	}
	c := jsonschema.NewCompiler()
	if err := c.AddResource("output.json", schema); err != nil {
		panic(err)
	}
	compiled := map[string]*jsonschema.Schema{}
	for command := range schema.(map[string]any)["properties"].(map[string]any) {
		compiled[command] = c.MustCompile("output.json#/properties/" + strings.ReplaceAll(command, " ", "%20"))
	}
	return compiled
})

// checkOutput compares what a command printed with the schema of its output.
func checkOutput(t testing.TB, args []string, text string) {
	t.Helper()
	command := commandOf(t, args)
	compiled := outputSchemas()[command]
	if compiled == nil {
		t.Errorf("the output of %q has no schema: add it to printed in docs/tools/reference", command)
		return
	}
	for d := json.NewDecoder(strings.NewReader(text)); d.More(); {
		var raw json.RawMessage
		if err := d.Decode(&raw); err != nil {
			t.Errorf("%s: %v: %s", command, err, text)
			return
		}
		value, err := jsonschema.UnmarshalJSON(bytes.NewReader(raw))
		if err == nil {
			err = compiled.Validate(value)
		}
		if err != nil {
			t.Errorf("%s: the output isn't as its schema says: %v\n%s", command, err, raw)
		}
	}
}

// commandOf returns the name of the command in a command line, without defaults.
func commandOf(t testing.TB, args []string) string {
	n := grammar().Node
	var names []string
	for i := 0; i < len(args); i++ {
		if c := clitest.FindSubcommand(n, args[i]); c != nil {
			n = c
			names = append(names, c.Name)
		} else if args[i] == "--server" {
			i++
		}
	}
	return strings.Join(names, " ")
}
