package specfile

import (
	"iter"
	"strings"

	"google.golang.org/protobuf/reflect/protoreflect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// VM is one document of a spec file.
type VM struct {
	Name   string
	Labels map[string]string
	Spec   *blixardv1.VMSpec
	// References are the ImageRefs of Spec that are still empty.
	References []Reference

	file  string
	lines map[string]int // by the path of a field
	// KeyOf is set for a VM from a compose file. It returns the position of the key from which a field of the spec has come.
	// item is a text in the element of a list, or empty.
	KeyOf func(field, item string) Position
}

// Reference is an ImageRef that was written as a string, such as "kernel: ./vmlinuz". The caller
// finds or uploads the content, and then fills Target.
type Reference struct {
	Position Position
	Text     string                // a path, sha256:DIGEST or the name of an image
	Field    protoreflect.FullName // such as blixard.v1.BootImage.kernel
	Target   *blixardv1.ImageRef
	File     *File // replaces Text, or is nil
	// Parts replace Text by a directory that has their files under the names 0, 1 and so on.
	Parts     []Reference
	InCluster bool // Text is not a path
}

// A document is the API's VM with only a name and labels, and with the fields of the spec at the top.
var document = (&blixardv1.VM{}).ProtoReflect().Descriptor()

const specField = "spec"

func (vm *VM) message() *blixardv1.VM {
	return &blixardv1.VM{Name: vm.Name, Labels: vm.Labels, Spec: vm.Spec}
}

// fieldsOf returns the fields that a message has in a file.
func fieldsOf(m protoreflect.MessageDescriptor) (fields []protoreflect.FieldDescriptor) {
	for i := range m.Fields().Len() {
		field := m.Fields().Get(i)
		if field.Name() == specField {
			fields = append(fields, fieldsOf(field.Message())...)
			continue
		}

		// Besides its spec, a document has only these two.
		isNameOrLabels := field.Name() == "name" || field.Name() == "labels"
		if m != document || isNameOrLabels {
			fields = append(fields, field)
		}
	}
	return fields
}

// holder returns the message that holds one of the fields of m: the spec of a document, or else m.
func holder(m protoreflect.Message, f protoreflect.FieldDescriptor) protoreflect.Message {
	if f.ContainingMessage() != m.Descriptor() {
		return m.Mutable(m.Descriptor().Fields().ByName(specField)).Message()
	}
	return m
}

// keyOf returns the name of a field in a file.
func keyOf(f protoreflect.FieldDescriptor) string {
	return strings.TrimSuffix(string(f.Name()), sizeSuffix)
}

// findField returns the field of a key, or nil.
func findField(m protoreflect.MessageDescriptor, key string) protoreflect.FieldDescriptor {
	for _, field := range fieldsOf(m) {
		if keyOf(field) == key {
			return field
		}
	}
	return nil
}

// isMapping reports whether the values of a field are messages that a file writes as mappings.
func isMapping(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && !f.IsMap() && f.Message().FullName() != durationName
}

// allFields yields the fields of a message at any depth, each with the path of its parent.
func allFields(m protoreflect.MessageDescriptor) iter.Seq2[string, protoreflect.FieldDescriptor] {
	return func(yield func(string, protoreflect.FieldDescriptor) bool) {
		for _, f := range fieldsOf(m) {
			if !yield("", f) {
				return
			}
			if !isMapping(f) {
				continue
			}
			for parent, child := range allFields(f.Message()) {
				if !yield(join(".", keyOf(f), parent), child) {
					return
				}
			}
		}
	}
}

// wholeVM is the path of the VM itself among the paths of its fields.
const wholeVM = ""
