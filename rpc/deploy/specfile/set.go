package specfile

import (
	"errors"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// Set replaces one field or map entry of the spec or the labels. The path joins the keys of a file
// with dots, such as health.interval. An empty value removes the field. A list, a mapping or a quoted
// string is parsed as YAML, and any other value is taken literally. The flag is used in positions.
func (vm *VM) Set(flag, path, value string) error {
	r := newReader(flag, document)
	node, err := r.parseFlagValue(path, value)
	if err != nil {
		return err
	}
	m := vm.message()
	if err := r.set(node, m.ProtoReflect(), path, path); err != nil {
		return err
	}

	vm.Labels = m.Labels
	vm.Spec = m.Spec
	vm.References = append(vm.References, r.references...)
	return nil
}

// parseFlagValue returns a node without lines. The node of an empty value is null.
func (r *reader) parseFlagValue(path, value string) (*yaml.Node, error) {
	n := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: value}
	if value == "" {
		n.Tag = "!!null"
	}

	looksLikeYAML := strings.IndexAny(value, `[{"'`) == 0
	if !looksLikeYAML {
		return n, nil
	}

	docs, err := parseDocuments(r.file, []byte(value))
	if e, ok := errors.AsType[*Error](err); ok {
		return nil, r.errorAt(n, path, e.Message, e.Advice)
	}
	if len(docs) != 1 {
		return nil, r.errorAt(n, path, "the value has several documents", "remove ---")
	}
	clearLines(docs[0])
	return docs[0], nil
}

func clearLines(n *yaml.Node) {
	n.Line = 0
	for _, child := range n.Content {
		clearLines(child)
	}
}

// set follows the rest of a path from m.
func (r *reader) set(node *yaml.Node, m protoreflect.Message, path, rest string) error {
	key, rest, nested := strings.Cut(rest, ".")
	key, _, indexed := strings.Cut(key, "[")
	field := findField(m.Descriptor(), key)
	switch {
	case field == nil:
		return r.errorAt(node, path, "unknown field", r.suggest(m.Descriptor(), key, node.Value))
	case path == "name":
		return r.errorAt(node, path, "the name is not a part of the spec", "pass it as an argument")
	}

	canDescend := field.IsMap() || (isMapping(field) && !field.IsList())
	if indexed || (nested && !canDescend) {
		return r.errorAt(node, path, key+" can only be set as a whole", "write a list as KEY=[a, b]")
	}

	m = holder(m, field)
	switch {
	case !nested:
		m.Clear(field)
		if isNull(node) {
			return nil
		}
		return r.readField(node, m, field, path)
	case field.IsMap():
		return r.setEntry(node, m.Mutable(field).Map(), field, path, rest)
	case isNull(node) && !m.Has(field):
		return r.set(node, m.NewField(field).Message(), path, rest) // removing a field must not create its parent
	}
	return r.set(node, m.Mutable(field).Message(), path, rest)
}

// setEntry replaces or removes one entry of the map in the field f.
func (r *reader) setEntry(n *yaml.Node, entries protoreflect.Map, f protoreflect.FieldDescriptor, path, key string) error {
	mapKey := protoreflect.ValueOfString(key).MapKey()
	entries.Clear(mapKey)
	if isNull(n) {
		return nil
	}

	value, err := r.readValue(n, entries.NewValue(), f.MapValue(), path)
	if err != nil {
		return err
	}
	entries.Set(mapKey, value)
	return nil
}
