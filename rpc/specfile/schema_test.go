package specfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"strings"
	"testing"

	"github.com/santhosh-tekuri/jsonschema/v6"
	"go.yaml.in/yaml/v3"
)

func compileSchema(t *testing.T) *jsonschema.Schema {
	t.Helper()
	doc, err := asJSON(Schema())
	c := jsonschema.NewCompiler()
	if err := errors.Join(err, c.AddResource("spec.json", doc)); err != nil {
		t.Fatal(err)
	}
	return c.MustCompile("spec.json")
}

func asJSON(v any) (any, error) {
	b, err := json.Marshal(v)
	if err != nil {
		return nil, err
	}
	return jsonschema.UnmarshalJSON(bytes.NewReader(b))
}

// validate checks each document of a file, as an editor does.
func validate(schema *jsonschema.Schema, file []byte) error {
	for d := yaml.NewDecoder(bytes.NewReader(file)); ; {
		var doc any
		err := d.Decode(&doc)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err == nil {
			doc, err = asJSON(doc)
		}
		if err == nil {
			err = schema.Validate(doc)
		}
		if err != nil {
			return err
		}
	}
}

func TestSchemaRejectsWhatReadRejects(t *testing.T) {
	schema := compileSchema(t)
	for _, fields := range []string{
		"memory: 512", "memory: 5 apples", "memory_mib: 512", "vcpus: -1", "vcpus: 1.5", "lease: 5", "lease: -5s", "restart_policy: RESTART_POLICY_NEVER",
		"image: {kernel: a}", "image: ''", "image: a, boot: {}", "health: {agent: {}, tcp: {}}", "warm: yes", "labels: {a: [b]}", "volumes: data", "boot: {x-a: 1}",
	} {
		file := []byte("{name: a, " + fields + "}")
		if _, err := Read("f", file); err == nil || validate(schema, file) == nil {
			t.Errorf("%s: the reader reports %v, and the schema %v", fields, err, validate(schema, file))
		}
	}
	if validate(schema, []byte("vcpus: 1")) == nil {
		t.Error("the schema accepts a VM without a name")
	}
}

func TestSchemaDescribesEachTopLevelField(t *testing.T) {
	properties := Schema()["properties"].(object)
	for key, s := range properties {
		if text, _ := s.(object)["description"].(string); text == "" {
			t.Errorf("%s has no description", key)
		}
	}
	if text := properties["on_host_loss"].(object)["description"].(string); !strings.Contains(text, "not set: wait for VMs with disks, replace for the others.") {
		t.Errorf("on_host_loss is described as %q", text)
	}
}
