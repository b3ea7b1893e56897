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
	e := yaml.NewEncoder(&out)
	e.SetIndent(2)
	err := errors.Join(e.Encode(doc), e.Close())
	return out.Bytes(), err
}

// Flatten returns the values of a spec as a file writes them, by paths such as boot.disks[0].size.
func Flatten(spec *blixardv1.VMSpec) map[string]string {
	values := map[string]string{}
	var add func(path string, n *yaml.Node)
	add = func(path string, n *yaml.Node) {
		switch {
		case n.Kind == yaml.ScalarNode:
			values[path] = cmp.Or(n.Value, `""`)
		case n.Kind == yaml.SequenceNode:
			for i, item := range n.Content {
				add(fmt.Sprintf("%s[%d]", path, i), item)
			}
		case len(n.Content) == 0 && path != "":
			values[path] = "{}"
		default:
			for key, value := range pairs(n) {
				add(join(".", path, key.Value), value)
			}
		}
	}
	add("", new(writer).writeMapping(spec.ProtoReflect()))
	return values
}

// A writer converts a message to a document.
type writer struct {
	shorten    bool // use short forms
	incomplete bool // the message has fields or enum values that this program does not know
}

func (w *writer) writeMapping(m protoreflect.Message) *yaml.Node {
	n := &yaml.Node{Kind: yaml.MappingNode}
	for _, f := range fieldsOf(m.Descriptor()) {
		h := holder(m, f)
		w.incomplete = w.incomplete || len(h.GetUnknown()) > 0
		if h.Has(f) {
			n.Content = append(n.Content, stringNode(keyOf(f)), w.writeField(h.Get(f), f))
		}
	}
	w.incomplete = w.incomplete || len(m.GetUnknown()) > 0
	return n
}

func (w *writer) writeField(v protoreflect.Value, f protoreflect.FieldDescriptor) *yaml.Node {
	switch {
	case f.IsMap():
		var keys []protoreflect.MapKey
		for key := range v.Map().Range {
			keys = append(keys, key)
		}
		slices.SortFunc(keys, func(a, b protoreflect.MapKey) int { return strings.Compare(a.String(), b.String()) })
		n := &yaml.Node{Kind: yaml.MappingNode}
		for _, key := range keys {
			n.Content = append(n.Content, w.writeValue(key.Value(), f.MapKey()), w.writeValue(v.Map().Get(key), f.MapValue()))
		}
		return n
	case f.IsList():
		n := &yaml.Node{Kind: yaml.SequenceNode}
		for i := range v.List().Len() {
			n.Content = append(n.Content, w.writeValue(v.List().Get(i), f))
		}
		return n
	}
	return w.writeValue(v, f)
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
	if oldScalar.MatchString(text) || !safeLine.MatchString(text) && !safeBlock.MatchString(text) {
		n.Style = yaml.DoubleQuotedStyle
	}
	return n
}
