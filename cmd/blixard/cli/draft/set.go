package draft

import (
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/cmd/blixard/failure"
)

// SetField replaces one field or map entry of the draft. An empty value removes it.
func (d *VM) SetField(key, value string) error {
	r := &specReader{draft: d}
	n, err := parseFlagValue(key, value)
	if err != nil {
		return err
	}
	m, path := r.draft.Spec.ProtoReflect(), key
	if field, ok := strings.CutPrefix(key, "image."); ok && r.draft.Spec.GetContainer() != nil {
		path = "container." + field
	} else if key == "image" && namesContainerImage(n) {
		path = "container"
	}
	for {
		name, rest, nested := strings.Cut(path, ".")
		f := findField(m.Descriptor(), name)
		switch {
		case f == nil:
			return r.errorAt(n, "unknown field %q%s", key, suggestField(name, m.Descriptor().Fields()))
		case !nested:
			if m.Clear(f); value == "" {
				return nil
			}
			return r.readField(n, m, f, key)
		case f.IsMap():
			entries, entry := m.Mutable(f).Map(), protoreflect.ValueOfString(rest).MapKey()
			if entries.Clear(entry); value == "" {
				return nil
			}
			text, err := r.readString(n, key)
			entries.Set(entry, protoreflect.ValueOfString(text))
			return err
		case f.IsList() || f.Message() == nil:
			return r.errorAt(n, "%s: %s can only be set as a whole", key, name)
		case value == "" && !m.Has(f):
			m = m.NewField(f).Message() // Removing a field must not create its parent.
		default:
			m = m.Mutable(f).Message()
		}
		path = rest
	}
}

// parseFlagValue parses a list, a mapping or a quoted string as YAML. Any other value is taken literally.
func parseFlagValue(key, value string) (*yaml.Node, error) {
	if strings.IndexAny(value, `[{"'`) != 0 {
		return &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: value}, nil
	}
	var doc yaml.Node
	if err := yaml.Unmarshal([]byte(value), &doc); err != nil {
		return nil, failure.Usagef("--set: %s: %s", key, strings.TrimPrefix(err.Error(), "yaml: "))
	}
	return doc.Content[0], nil
}
