package logv1

import (
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// FindUnknownField reports whether m has a field that this program's schema lacks. path has the names of the
// fields that lead to the first message with one, such as "create_vm.spec", and is empty for m itself.
func FindUnknownField(m proto.Message) (path string, found bool) {
	return findUnknownField(m.ProtoReflect())
}

func findUnknownField(message protoreflect.Message) (path string, found bool) {
	if len(message.GetUnknown()) > 0 {
		return "", true
	}

	// Range would read each scalar too.
	fields := message.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if field.Message() == nil || !message.Has(field) {
			continue
		}

		inner, found := findUnknownInValue(field, message.Get(field))
		if !found {
			continue
		}
		if inner == "" {
			return string(field.Name()), true
		}
		return string(field.Name()) + "." + inner, true
	}
	return "", false
}

// findUnknownInValue is findUnknownField for the value of a field that is a message, a list of messages or a map.
func findUnknownInValue(field protoreflect.FieldDescriptor, value protoreflect.Value) (path string, found bool) {
	switch {
	case field.IsMap():
		if field.MapValue().Message() == nil {
			return "", false
		}
		for _, element := range value.Map().Range {
			if path, found := findUnknownField(element.Message()); found {
				return path, true
			}
		}
		return "", false

	case field.IsList():
		list := value.List()
		for i := range list.Len() {
			if path, found := findUnknownField(list.Get(i).Message()); found {
				return path, true
			}
		}
		return "", false

	default:
		return findUnknownField(value.Message())
	}
}
