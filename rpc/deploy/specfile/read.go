package specfile

import (
	"fmt"
	"strings"

	"go.yaml.in/yaml/v3"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Read returns the VMs of a file, of which there is at least one. The name of the file is only used
// in positions. Each error is an [*Error].
func Read(file string, content []byte) ([]*VM, error) {
	docs, err := parseDocuments(file, content)
	if err != nil {
		return nil, err
	}

	var vms []*VM
	for _, doc := range docs {
		if hasOnlyExtensions(doc) {
			continue
		}
		vm, err := readVM(file, doc)
		if err != nil {
			return nil, err
		}
		vms = append(vms, vm)
	}

	if len(vms) == 0 {
		return nil, &Error{Position{File: file}, "the file does not define a VM", "begin one with a line such as name: web"}
	}
	return vms, nil
}

func readVM(file string, doc *yaml.Node) (*VM, error) {
	r := newReader(file, document)
	if kind := takeKind(doc); !strings.EqualFold(kind.Value, vmKind) {
		return nil, r.errorAt(kind, kindKey, fmt.Sprintf("this command reads only VMs, and not %.40q", kind.Value), deployAdvice)
	}

	m := &blixardv1.VM{Spec: &blixardv1.VMSpec{}}
	if err := r.readMapping(doc, m.ProtoReflect(), ""); err != nil {
		return nil, err
	}
	if m.Name == "" {
		return nil, r.errorAt(doc, "", "the VM has no name", "add a line such as name: web")
	}

	r.lines[wholeVM] = doc.Line
	return &VM{Name: m.Name, Labels: m.Labels, Spec: m.Spec, References: r.references, file: file, lines: r.lines}, nil
}

// ReadMessage fills another message of the API from a file with one document, by the rules for specs.
func ReadMessage(file string, content []byte, m proto.Message) ([]Reference, error) {
	docs, err := parseDocuments(file, content)
	if err != nil {
		return nil, err
	}
	if len(docs) != 1 {
		return nil, &Error{Position{File: file}, fmt.Sprintf("the file has %d documents", len(docs)), "write exactly one"}
	}

	r := newReader(file, m.ProtoReflect().Descriptor())
	if err := r.readMapping(docs[0], m.ProtoReflect(), ""); err != nil {
		return nil, err
	}
	return r.references, nil
}

// extensionPrefix begins the top-level keys that are ignored. They exist to define anchors.
const extensionPrefix = "x-"

func hasOnlyExtensions(doc *yaml.Node) bool {
	for key := range pairs(doc) {
		if !strings.HasPrefix(key.Value, extensionPrefix) {
			return false
		}
	}
	return doc.Kind == yaml.MappingNode && len(doc.Content) > 0
}

// A reader fills a message from one document. Each path is that of the node beside it.
type reader struct {
	file       string
	root       protoreflect.MessageDescriptor
	lines      map[string]int
	references []Reference
}

func newReader(file string, root protoreflect.MessageDescriptor) *reader {
	return &reader{file: file, root: root, lines: map[string]int{}}
}

func (r *reader) errorAt(n *yaml.Node, path, message, advice string) error {
	return &Error{Position{r.file, n.Line, path}, message, advice}
}

// require returns an error unless a node has a value of a kind.
func (r *reader) require(n *yaml.Node, kind yaml.Kind, path, expected string) error {
	switch {
	case isNull(n):
		return r.errorAt(n, path, "the value is missing", "write "+expected+", or remove the field")
	case n.Kind != kind:
		return r.errorAt(n, path, describeNode(n)+" is not allowed here", "write "+expected)
	}
	return nil
}

func describeNode(n *yaml.Node) string {
	switch n.Kind {
	case yaml.MappingNode:
		return "a mapping"
	case yaml.SequenceNode:
		return "a list"
	}
	return fmt.Sprintf("%.40q", n.Value)
}

func (r *reader) readMapping(n *yaml.Node, m protoreflect.Message, path string) error {
	shortSyntax := shortForms[m.Descriptor().FullName()].syntax
	expected := join(", or ", shortSyntax, mappingExample(m.Descriptor()))
	if err := r.require(n, yaml.MappingNode, path, expected); err != nil {
		return err
	}

	for key, value := range pairs(n) {
		if err := r.require(key, yaml.ScalarNode, path, "the name of a field"); err != nil {
			return err
		}
		if path == "" && strings.HasPrefix(key.Value, extensionPrefix) {
			continue
		}
		if err := r.readPair(key, value, m, path); err != nil {
			return err
		}
	}
	return nil
}

// readPair sets the field of a message that a key names. parent is the path of the message.
func (r *reader) readPair(key, value *yaml.Node, m protoreflect.Message, parent string) error {
	path := join(".", parent, fmt.Sprintf("%.80s", key.Value))
	field := findField(m.Descriptor(), key.Value)
	if field == nil {
		return r.errorAt(key, path, "unknown field", r.suggest(m.Descriptor(), key.Value, value.Value))
	}
	if line, ok := r.lines[path]; ok {
		return r.errorAt(key, path, "the field occurs twice", fmt.Sprintf("remove it here or in line %d", max(line, 1)))
	}
	r.lines[path] = key.Line

	target := holder(m, field)
	if oneof := field.ContainingOneof(); oneof != nil {
		if other := target.WhichOneof(oneof); other != nil {
			return r.errorAt(key, path, "the field can't be combined with "+keyOf(other), "remove one of them")
		}
	}
	return r.readField(value, target, field, path)
}

func mappingExample(m protoreflect.MessageDescriptor) string {
	if m.Fields().Len() == 0 {
		return "{}"
	}
	return fmt.Sprintf("a mapping such as {%s: ...}", keyOf(fieldsOf(m)[0]))
}

func (r *reader) readField(n *yaml.Node, m protoreflect.Message, f protoreflect.FieldDescriptor, path string) error {
	switch {
	case f.IsMap():
		return r.readMap(n, m.Mutable(f).Map(), f, path)
	case f.IsList():
		return r.readList(n, m.Mutable(f).List(), f, path)
	}

	value, err := r.readValue(n, m.NewField(f), f, path)
	if err != nil {
		return err
	}
	m.Set(f, value)
	return nil
}

func (r *reader) readList(n *yaml.Node, list protoreflect.List, f protoreflect.FieldDescriptor, path string) error {
	if err := r.require(n, yaml.SequenceNode, path, "a list such as [a, b]"); err != nil {
		return err
	}

	for i, item := range n.Content {
		at := fmt.Sprintf("%s[%d]", path, i)
		r.lines[at] = item.Line
		v, err := r.readValue(item, list.NewElement(), f, at)
		if err != nil {
			return err
		}
		list.Append(v)
	}
	return nil
}

func (r *reader) readMap(n *yaml.Node, entries protoreflect.Map, f protoreflect.FieldDescriptor, path string) error {
	if err := r.require(n, yaml.MappingNode, path, "a mapping such as {key: value}"); err != nil {
		return err
	}

	for key, value := range pairs(n) {
		k, err := r.readScalar(key, f.MapKey(), path)
		if err != nil {
			return err
		}
		at := fmt.Sprintf("%s.%.80s", path, key.Value)
		if entries.Has(k.MapKey()) {
			return r.errorAt(key, at, "the key occurs twice", "remove one of them")
		}

		v, err := r.readValue(value, entries.NewValue(), f.MapValue(), at)
		if err != nil {
			return err
		}
		entries.Set(k.MapKey(), v)
	}
	return nil
}

// readValue returns one value of a field. For a mapping, it fills and returns empty.
func (r *reader) readValue(
	n *yaml.Node, empty protoreflect.Value, f protoreflect.FieldDescriptor, path string,
) (protoreflect.Value, error) {
	if !isMapping(f) {
		return r.readScalar(n, f, path)
	}

	form, hasShortForm := shortForms[f.Message().FullName()]
	isText := n.Kind == yaml.ScalarNode && !isNull(n)
	if !hasShortForm || !isText {
		return empty, r.readMapping(n, empty.Message(), path)
	}

	m, err := form.parse(n.Value)
	if err != nil {
		return empty, r.errorAt(n, path, err.Error(), "write "+form.syntax)
	}
	if target, ok := m.(*blixardv1.ImageRef); ok {
		r.references = append(r.references, Reference{
			Position: Position{r.file, n.Line, path},
			Text:     n.Value,
			Field:    f.FullName(),
			Target:   target,
		})
	}
	return protoreflect.ValueOfMessage(m.ProtoReflect()), nil
}

func (r *reader) readScalar(n *yaml.Node, f protoreflect.FieldDescriptor, path string) (protoreflect.Value, error) {
	s := scalarOf(f)
	if err := r.require(n, yaml.ScalarNode, path, s.expected); err != nil {
		return protoreflect.Value{}, err
	}

	v, err := s.parse(n.Value)
	if err != nil {
		return v, r.errorAt(n, path, err.Message, err.Advice)
	}
	return v, nil
}
