package specfile

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Marshal returns a VM as a file, from which [Read] returns an equal VM.
func (vm *VM) Marshal() ([]byte, error) {
	w := writer{shorten: true}
	doc := w.writeMapping(vm.message().ProtoReflect())
	if w.incomplete {
		return nil, errors.New("the spec of " + vm.Name + " has fields or values of a newer version of Blixard")
	}

	var out bytes.Buffer
	encoder := yaml.NewEncoder(&out)
	encoder.SetIndent(2)
	if err := encoder.Encode(doc); err != nil {
		return nil, err
	}
	if err := encoder.Close(); err != nil {
		return nil, err
	}
	return out.Bytes(), nil
}

// Flatten returns the values of a spec as a file writes them, by paths such as boot.disks[0].size.
// If the spec has unknown fields, the map gets one extra entry, so that a comparison reports their loss.
func Flatten(spec *blixardv1.VMSpec) map[string]string {
	var w writer
	values := map[string]string{}
	flatten(values, "", w.writeMapping(spec.ProtoReflect()))
	if w.incomplete {
		values["(fields of a newer version of Blixard)"] = "set"
	}
	return values
}

// flatten adds the values below the node at a path.
func flatten(values map[string]string, path string, n *yaml.Node) {
	switch {
	case n.Kind == yaml.ScalarNode:
		values[path] = cmp.Or(n.Value, `""`)
	case n.Kind == yaml.SequenceNode:
		for i, item := range n.Content {
			flatten(values, fmt.Sprintf("%s[%d]", path, i), item)
		}
	case len(n.Content) == 0 && path != "":
		values[path] = "{}"
	default:
		for key, value := range pairs(n) {
			flatten(values, join(".", path, key.Value), value)
		}
	}
}

// A writer converts a message to a document.
type writer struct {
	shorten    bool // use short forms
	incomplete bool // the message has fields or enum values that this program does not know
}

func (w *writer) writeMapping(m protoreflect.Message) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	for _, f := range fieldsOf(m.Descriptor()) {
		source := holder(m, f)
		w.noteUnknownFields(source)
		if source.Has(f) {
			n.Content = append(n.Content, stringNode(keyOf(f)), w.writeField(source.Get(f), f))
		}
	}
	w.noteUnknownFields(m)
	return n
}

func (w *writer) noteUnknownFields(m protoreflect.Message) {
	if len(m.GetUnknown()) > 0 {
		w.incomplete = true
	}
}

func (w *writer) writeField(v protoreflect.Value, f protoreflect.FieldDescriptor) *yaml.Node {
	switch {
	case f.IsMap():
		return w.writeMap(v.Map(), f)
	case f.IsList():
		n := &yaml.Node{Kind: yaml.SequenceNode}
		for i := range v.List().Len() {
			n.Content = append(n.Content, w.writeValue(v.List().Get(i), f))
		}
		return n
	}
	return w.writeValue(v, f)
}

func (w *writer) writeMap(entries protoreflect.Map, f protoreflect.FieldDescriptor) *yaml.Node {
	var keys []protoreflect.MapKey
	for key := range entries.Range {
		keys = append(keys, key)
	}
	slices.SortFunc(keys, func(a, b protoreflect.MapKey) int { return strings.Compare(a.String(), b.String()) })

	n := &yaml.Node{Kind: yaml.MappingNode}
	for _, key := range keys {
		n.Content = append(n.Content, w.writeValue(key.Value(), f.MapKey()), w.writeValue(entries.Get(key), f.MapValue()))
	}
	return n
}

func (w *writer) writeValue(v protoreflect.Value, f protoreflect.FieldDescriptor) *yaml.Node {
	switch {
	case isMapping(f):
		if text, ok := shorten(v.Message()); ok && w.shorten {
			return stringNode(text)
		}
		return w.writeMapping(v.Message())
	case f.Kind() == protoreflect.StringKind:
		return stringNode(v.String())
	case f.Enum() != nil && f.Enum().Values().ByNumber(v.Enum()) == nil:
		w.incomplete = true
	}
	return &yaml.Node{Kind: yaml.ScalarNode, Value: scalarOf(f).format(v)}
}

var (
	// YAML 1.1 has more booleans than YAML 1.2, and reads 22:22 as a number.
	oldScalar = regexp.MustCompile(`^(?i:y|n|yes|no|on|off|[0-9_.:+-]*:[0-9_.]*|<<|=)$`)
	// The encoder loses or misplaces other white space in a literal block, and in single quotes.
	safeLine  = regexp.MustCompile(`^[\pL\pN\pP\pS ]*$`)
	safeBlock = regexp.MustCompile(`^[\pL\pN\pP\pS][\pL\pN\pP\pS \n]*$`)
)

// stringNode returns a node that each YAML parser reads as the same string.
func stringNode(text string) *yaml.Node {
	n := &yaml.Node{Kind: yaml.ScalarNode, Tag: "!!str", Value: text}
	isSafe := safeLine.MatchString(text) || safeBlock.MatchString(text)
	if !isSafe || oldScalar.MatchString(text) {
		n.Style = yaml.DoubleQuotedStyle
	}
	return n
}
