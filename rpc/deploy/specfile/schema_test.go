package specfile

import (
	"bytes"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"regexp"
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

// The schema and the reader accept each example file, and each example of the documentation.
func TestExamplesAreValid(t *testing.T) {
	schema := compileSchema(t)
	block := regexp.MustCompile("(?s)```yaml\n(.*?)```")
	name := regexp.MustCompile(`(?m)^name:`)
	for pattern, least := range map[string]int{"../../../testdata/specs/*.yaml": 27, "../../../docs/*/*.md": 10, "../../../*.md": 0} {
		files, _ := filepath.Glob(pattern) // the pattern is valid
		checked := 0
		for _, file := range files {
			content, err := os.ReadFile(file)
			if err != nil {
				t.Fatal(err)
			}
			examples := [][][]byte{{nil, content}}
			if strings.HasSuffix(file, ".md") {
				examples = block.FindAllSubmatch(content, -1)
			}
			for _, match := range examples {
				example := match[1]
				if bytes.Contains(example, []byte("scrape_configs:")) || bytes.Contains(example, []byte("services:\n")) { // of Prometheus or Compose
					continue
				}
				if !name.Match(example) {
					example = append([]byte("name: fragment\n"), example...)
				}
				_, err := ReadProject(anyFiles{Pasted(example)}, PastedFile)
				if err := errors.Join(err, validate(schema, example)); err != nil {
					t.Errorf("%s:\n%s%v", file, example, err)
				}
				checked++
			}
		}
		if checked < least {
			t.Errorf("%s has only %d examples", pattern, checked)
		}
	}
}

func TestSchemaRejectsWhatReadRejects(t *testing.T) {
	schema := compileSchema(t)
	for _, fields := range []string{
		"memory: 512", "memory: 5 apples", "memory_mib: 512", "vcpus: -1", "vcpus: 1.5", "lease: 5", "lease: -5s", "restart_policy: RESTART_POLICY_NEVER",
		"image: {kernel: a}", "image: ''", "image: a, boot: {}", "health: {agent: {}, tcp: {}}", "delete_after_end: yes", "labels: {a: [b]}", "volumes: data", "boot: {x-a: 1}",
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
	properties := object{}
	for _, kind := range Schema()["allOf"].([]object) {
		for key, s := range kind["then"].(object)["properties"].(object) {
			properties[key] = s
			if key != kindKey && s.(object)["description"] == nil {
				t.Errorf("%s has no description", key)
			}
		}
	}
	if text := properties["on_host_loss"].(object)["description"].(string); !strings.Contains(text, "not set: wait for VMs with disks, replace for the others.") {
		t.Errorf("on_host_loss is described as %q", text)
	}
}

// anyFiles is a machine on which each path exists.
type anyFiles struct{ Pasted }

func (anyFiles) Resolve(path string) (string, error) { return path, nil }
func (m anyFiles) ReadFile(string) ([]byte, error)   { return m.Pasted, nil }

func TestSchemaAndReaderAgreeOnKinds(t *testing.T) {
	schema := compileSchema(t)
	for fields, valid := range map[string]bool{
		"kind: vm, image: a, replicas: 3, update_config: {delay: 5s}": true, "kind: volume, size: 1GiB, copies: 2, per_replica: true": true,
		"kind: network, internal: true": true, "kind: secret, file: a": true, "kind: secret, external: true": true, "kind: project": true,
		"kind: pod": false, "kind: volume, image: a": false, "size: 1GiB": false, "kind: secret, value: a": false, "kind: network, replicas: 1": false,
		"kind: secret, file: a, external: true": false, "depends_on: {a: ready}": false,
	} {
		file := []byte("{name: a, " + fields + "}")
		if _, err := ReadProject(anyFiles{file}, PastedFile); (err == nil) != valid || (validate(schema, file) == nil) != valid {
			t.Errorf("%s: the reader reports %v, and the schema %v", fields, err, validate(schema, file))
		}
		if _, err := Read("f", file); err == nil || (valid && !strings.Contains(err.Error(), "blixard deploy")) {
			t.Errorf("%s: a command for single VMs reports %v", fields, err)
		}
	}
}
