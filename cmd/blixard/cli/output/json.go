package output

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Marshal returns a message as JSON or YAML. The result is protobuf's JSON, with these differences:
//   - The same message always gives the same bytes.
//   - 64-bit integers are numbers, so that jq can compare them.
//   - JSON has every field, so that scripts find it. An optional field that is not set is null.
//   - YAML is for people, and has only the fields that are set.
//
// docs/output.schema.json describes the JSON.
func Marshal(format Format, m proto.Message) ([]byte, error) {
	r := jsonRewriter{allFields: format == FormatJSON}
	b, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: r.allFields}.Marshal(m)
	if err != nil {
		return nil, err
	}
	if err := r.writeMessage(m.ProtoReflect().Descriptor(), b); err != nil {
		return nil, err
	}
	if format == FormatYAML {
		return toYAML(r.Bytes())
	}
	var out bytes.Buffer
	err = json.Indent(&out, r.Bytes(), "", "  ")
	return append(out.Bytes(), '\n'), err
}

// jsonRewriter converts the output of protojson to that of Marshal.
type jsonRewriter struct {
	bytes.Buffer
	allFields bool
}

func (r *jsonRewriter) writeMessage(d protoreflect.MessageDescriptor, text json.RawMessage) error {
	var values map[string]json.RawMessage
	if err := json.Unmarshal(text, &values); err != nil {
		return err
	}
	var names []string
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		name := string(f.Name())
		if values[name] == nil && r.allFields && f.HasOptionalKeyword() {
			values[name] = json.RawMessage("null")
		}
		if values[name] != nil {
			names = append(names, name)
		}
	}
	return r.writeObject(names, func(name string) error {
		return r.writeField(d.Fields().ByName(protoreflect.Name(name)), values[name])
	})
}

func (r *jsonRewriter) writeField(f protoreflect.FieldDescriptor, text json.RawMessage) error {
	switch {
	case f.IsMap():
		var values map[string]json.RawMessage
		if err := json.Unmarshal(text, &values); err != nil {
			return err
		}
		return r.writeObject(slices.Sorted(maps.Keys(values)), func(key string) error { return r.writeValue(f.MapValue(), values[key]) })
	case f.IsList():
		var values []json.RawMessage
		if err := json.Unmarshal(text, &values); err != nil {
			return err
		}
		return r.writeSequence("[]", len(values), func(i int) error { return r.writeValue(f, values[i]) })
	}
	return r.writeValue(f, text)
}

// writeValue writes a single value: a field, an item of a list, or a value of a map.
func (r *jsonRewriter) writeValue(f protoreflect.FieldDescriptor, text json.RawMessage) error {
	switch f.Kind() {
	case protoreflect.MessageKind:
		if text[0] == '{' { // null, times and durations are not objects
			return r.writeMessage(f.Message(), text)
		}
	case protoreflect.Int64Kind, protoreflect.Uint64Kind, protoreflect.Sint64Kind, protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind:
		text = bytes.Trim(text, `"`)
	}
	_, err := r.Write(text)
	return err
}

func (r *jsonRewriter) writeObject(keys []string, writeValue func(key string) error) error {
	return r.writeSequence("{}", len(keys), func(i int) error {
		key, _ := json.Marshal(keys[i]) // cannot fail for a string
		fmt.Fprintf(r, "%s:", key)
		return writeValue(keys[i])
	})
}

// writeSequence writes n items with commas between them, inside a pair of brackets.
func (r *jsonRewriter) writeSequence(brackets string, n int, writeItem func(i int) error) error {
	r.WriteByte(brackets[0])
	for i := range n {
		if i > 0 {
			r.WriteByte(',')
		}
		if err := writeItem(i); err != nil {
			return err
		}
	}
	return r.WriteByte(brackets[1])
}

// toYAML converts JSON to YAML. JSON is valid YAML, and parsing it as such keeps the order of the fields.
func toYAML(text []byte) ([]byte, error) {
	var n yaml.Node
	if err := yaml.Unmarshal(text, &n); err != nil {
		return nil, err
	}
	useBlockStyle(&n)
	var out bytes.Buffer
	e := yaml.NewEncoder(&out)
	e.SetIndent(2)
	err := e.Encode(&n)
	return out.Bytes(), err
}

// useBlockStyle converts parsed JSON to YAML's block style, without needless quotes.
func useBlockStyle(n *yaml.Node) {
	n.Style = 0
	if n.Kind == yaml.ScalarNode && n.Tag == "!!str" {
		n.Style = yaml.DoubleQuotedStyle
		if v := (yaml.Node{Kind: yaml.ScalarNode, Value: n.Value}); v.ShortTag() == "!!str" && !strings.ContainsAny(n.Value, "\n\t\"\\") {
			n.Style = 0
		}
	}
	for _, c := range n.Content {
		useBlockStyle(c)
	}
}
