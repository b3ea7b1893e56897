package resource

import (
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Reduce returns a copy of an answer as a viewer reads it. The copy has the numbers, flags and times, and the text of the
// fields in listedFields. All other text reads vmspec.HiddenValue, so a new field is hidden until somebody lists it.
func Reduce[M proto.Message](answer M) M {
	return ReduceParts(answer, func(proto.Message) bool { return true })
}

// ReduceParts is Reduce for only those messages in an answer for which isClosed is true, with all that they contain.
func ReduceParts[M proto.Message](answer M, isClosed func(proto.Message) bool) M {
	answer = proto.CloneOf(answer) // an answer shares maps, lists and messages with the state

	var visit func(protoreflect.Message)
	visit = func(m protoreflect.Message) {
		if isClosed(m.Interface()) {
			reduce(m)
		} else {
			eachChild(m, visit)
		}
	}
	visit(answer.ProtoReflect())
	return answer
}

func reduce(m protoreflect.Message) {
	if len(m.GetUnknown()) > 0 { // a newer node has added these fields
		m.SetUnknown(nil)
	}

	for field, value := range m.Range {
		show, isListed := listedFields[field.FullName()]
		switch {
		case isListed:
			applyRule(m, field, value, show)
		case field.IsMap() || field.Kind() == protoreflect.StringKind || field.Kind() == protoreflect.BytesKind:
			hide(m, field)
		}
	}
	eachChild(m, reduce)
}

// applyRule replaces each text in a listed field with what its rule shows.
func applyRule(m protoreflect.Message, field protoreflect.FieldDescriptor, value protoreflect.Value, show rule) {
	switch {
	case show == nil:
	case field.IsMap():
		entries := value.Map()
		for key, text := range entries.Range {
			entries.Set(key, protoreflect.ValueOfString(show(m.Interface(), key.String(), text.String())))
		}
	default:
		m.Set(field, protoreflect.ValueOfString(show(m.Interface(), "", value.String())))
	}
}

// hide replaces the whole value of a field. A list or a map keeps one entry, so that it does not look empty.
func hide(m protoreflect.Message, field protoreflect.FieldDescriptor) {
	hidden := protoreflect.ValueOfString(vmspec.HiddenValue)
	if field.Kind() == protoreflect.BytesKind {
		hidden = protoreflect.ValueOfBytes([]byte(vmspec.HiddenValue))
	}

	switch {
	case field.IsMap():
		m.Clear(field)
		if field.MapKey().Kind() == protoreflect.StringKind && field.MapValue().Kind() == protoreflect.StringKind {
			m.Mutable(field).Map().Set(hidden.MapKey(), hidden)
		}
	case field.IsList():
		m.Clear(field)
		m.Mutable(field).List().Append(hidden)
	default:
		m.Set(field, hidden)
	}
}

// eachChild calls visit for the messages in the fields of m.
func eachChild(m protoreflect.Message, visit func(protoreflect.Message)) {
	for field, value := range m.Range {
		switch {
		case field.IsMap() && field.MapValue().Message() != nil:
			for _, entry := range value.Map().Range {
				visit(entry.Message())
			}
		case field.IsMap() || field.Message() == nil:
		case field.IsList():
			for i := range value.List().Len() {
				visit(value.List().Get(i).Message())
			}
		default:
			visit(value.Message())
		}
	}
}

// WithoutCauses returns a copy of a VM's record, of whose messages only those remain that Reduce would show. An
// explanation and the error of a wait quote such messages, so they are written from this copy for a viewer.
func WithoutCauses(vm *logv1.VM) *logv1.VM {
	vm = proto.CloneOf(vm)
	hideCauses(vm.ProtoReflect())
	return vm
}

func hideCauses(m protoreflect.Message) {
	for field, value := range m.Range {
		isMessage := field.Kind() == protoreflect.StringKind && strings.HasSuffix(string(field.Name()), "message")
		if !isMessage {
			continue
		}

		shown := vmspec.HiddenValue
		switch holder := m.Interface().(type) {
		case *logv1.Migration:
			shown = ofMigration(holder.State, value.String())
		case interface{ GetReason() string }:
			if field.Name() == "message" {
				shown = ofReason(vocab.VMReason(holder.GetReason()), value.String())
			}
		}
		m.Set(field, protoreflect.ValueOfString(shown))
	}
	eachChild(m, hideCauses)
}
