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
	m := vm.message()
	n, err := r.parseFlagValue(path, value)
	if err == nil {
		err = r.set(n, m.ProtoReflect(), path, path)
	}
	if err != nil {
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
	if strings.IndexAny(value, `[{"'`) != 0 {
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
func (r *reader) set(n *yaml.Node, m protoreflect.Message, path, rest string) error {
	key, rest, nested := strings.Cut(rest, ".")
	key, _, indexed := strings.Cut(key, "[")
	f := findField(m.Descriptor(), key)
	switch {
	case f == nil:
		return r.errorAt(n, path, "unknown field", r.suggest(m.Descriptor(), key, n.Value))
	case path == "name":
		return r.errorAt(n, path, "the name is not a part of the spec", "pass it as an argument")
	}
	m = holder(m, f)
	switch {
	case indexed || nested && !f.IsMap() && (f.IsList() || !isMapping(f)):
		return r.errorAt(n, path, key+" can only be set as a whole", "write a list as KEY=[a, b]")
	case !nested:
		m.Clear(f)
		if isNull(n) {
			return nil
		}
		return r.readField(n, m, f, path)
	case f.IsMap():
		entries := m.Mutable(f).Map()
		entry := protoreflect.ValueOfString(rest).MapKey()
		entries.Clear(entry)
		if isNull(n) {
			return nil
		}
		v, err := r.readValue(n, entries.NewValue(), f.MapValue(), path)
		if err == nil {
			entries.Set(entry, v)
		}
		return err
	case isNull(n) && !m.Has(f):
		return r.set(n, m.NewField(f).Message(), path, rest) // removing a field must not create its parent
	}
	return r.set(n, m.Mutable(f).Message(), path, rest)
}
