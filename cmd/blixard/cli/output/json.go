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

// Marshal returns the same bytes for the same message, which protojson alone does not.
// JSON has every field, empty or not, so that scripts find it. YAML is for people, and
// has only the fields that are set. docs/output.schema.json describes the JSON.
func Marshal(format Format, m proto.Message) ([]byte, error) {
	b, err := protojson.MarshalOptions{UseProtoNames: true, EmitUnpopulated: format == FormatJSON}.Marshal(m)
	if err != nil {
		return nil, err
	}
	if format == FormatYAML {
		// JSON is YAML: parsing it as such keeps the order of the fields.
		var n yaml.Node
		if err := yaml.Unmarshal(b, &n); err != nil {
			return nil, err
		}
		useBlockStyle(&n)
		var out bytes.Buffer
		e := yaml.NewEncoder(&out)
		e.SetIndent(2)
		if err := e.Encode(&n); err != nil {
			return nil, err
		}
		return out.Bytes(), nil
	}
	var whole, out bytes.Buffer
	if err := withNulls(&whole, m.ProtoReflect().Descriptor(), b); err != nil {
		return nil, err
	}
	if err := json.Indent(&out, whole.Bytes(), "", "  "); err != nil {
		return nil, err
	}
	out.WriteByte('\n')
	return out.Bytes(), nil
}

// withNulls writes a message in JSON, with null for each optional number or string that is
// not set: protojson leaves these out.
func withNulls(out *bytes.Buffer, d protoreflect.MessageDescriptor, text json.RawMessage) error {
	var fields map[string]json.RawMessage
	if string(text) == "null" || json.Unmarshal(text, &fields) != nil { // not an object: a timestamp, for example
		_, err := out.Write(text)
		return err
	}
	separator := "{"
	for i := range d.Fields().Len() {
		f := d.Fields().Get(i)
		value, set := fields[string(f.Name())]
		switch {
		case set:
		case f.HasOptionalKeyword():
			value = json.RawMessage("null")
		default:
			continue
		}
		fmt.Fprintf(out, "%s%q:", separator, f.Name())
		separator = ","
		if err := fieldWithNulls(out, f, value); err != nil {
			return err
		}
	}
	if separator == "{" {
		out.WriteString(separator)
	}
	return out.WriteByte('}')
}

func fieldWithNulls(out *bytes.Buffer, f protoreflect.FieldDescriptor, value json.RawMessage) error {
	switch {
	case f.IsMap() && f.MapValue().Message() != nil:
		var values map[string]json.RawMessage
		if err := json.Unmarshal(value, &values); err != nil {
			return err
		}
		out.WriteByte('{')
		for i, k := range slices.Sorted(maps.Keys(values)) {
			key, _ := json.Marshal(k) // cannot fail for a string
			fmt.Fprintf(out, "%s%s:", map[bool]string{true: ","}[i > 0], key)
			if err := withNulls(out, f.MapValue().Message(), values[k]); err != nil {
				return err
			}
		}
		return out.WriteByte('}')
	case f.Message() == nil || f.IsMap():
		_, err := out.Write(value)
		return err
	case f.IsList():
		var values []json.RawMessage
		if err := json.Unmarshal(value, &values); err != nil {
			return err
		}
		out.WriteByte('[')
		for i, v := range values {
			if i > 0 {
				out.WriteByte(',')
			}
			if err := withNulls(out, f.Message(), v); err != nil {
				return err
			}
		}
		return out.WriteByte(']')
	}
	return withNulls(out, f.Message(), value)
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
