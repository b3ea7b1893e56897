package cli

import (
	"bytes"
	"encoding/json"
	"path"
	"strings"
	"sync"
	"testing"

	"github.com/blixard/blixard/cmd/blixard/cli/clitest"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const schemaFile = "../../../docs/reference/output.schema.json"

func TestOutputMatchesSchema(t *testing.T) {
	// Empty messages have all lists and fields, too.
	for command, schema := range outputSchemas() {
		if schema.Ref == nil { // the output is not a message
			continue
		}
		name := protoreflect.FullName("blixard.v1." + path.Base(schema.Ref.Location))
		messageType, err := protoregistry.GlobalTypes.FindMessageByName(name)
		if err != nil {
			t.Fatal(err)
		}
		b, err := output.Marshal("json", messageType.New().Interface())
		if err != nil {
			t.Fatal(err)
		}
		checkOutput(t, strings.Fields(command), string(b))
	}
	// So do the messages inside a list.
	filled := &blixardv1.ListVMStatsResponse{Vms: []*blixardv1.VMStats{{Name: "web"}}}
	if b, err := output.Marshal("json", filled); err != nil || !strings.Contains(string(b), `"disk_read_bytes": null`) {
		t.Errorf("%v: %s", err, b)
	} else {
		checkOutput(t, []string{"stats"}, string(b))
	}
	if b, _ := output.Marshal("json", &blixardv1.ListVMsResponse{}); !strings.Contains(string(b), `"vms": []`) {
		t.Errorf("an empty list of VMs is %s", b)
	}
}

// outputSchemas returns the compiled schema of each command's output.
var outputSchemas = sync.OnceValue(func() map[string]*jsonschema.Schema {
	return jsonschema.NewCompiler().MustCompile(schemaFile).Properties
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
	n := Grammar().Node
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
