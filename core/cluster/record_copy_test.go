package cluster

import (
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// fillFields gives every field of a message a value that is not zero.
func fillFields(m protoreflect.Message, depth int) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		f := fields.Get(i)
		switch {
		case depth > 6:
		case f.IsMap():
			v := m.Mutable(f).Map()
			if f.MapValue().Kind() != protoreflect.MessageKind {
				v.Set(nonzeroValue(f.MapKey()).MapKey(), nonzeroValue(f.MapValue()))
			}
		case f.IsList() && f.Kind() == protoreflect.MessageKind:
			fillFields(m.Mutable(f).List().AppendMutable().Message(), depth+1)
		case f.IsList():
			m.Mutable(f).List().Append(nonzeroValue(f))
		case f.Kind() == protoreflect.MessageKind:
			fillFields(m.Mutable(f).Message(), depth+1)
		default:
			m.Set(f, nonzeroValue(f))
		}
	}
}

func nonzeroValue(f protoreflect.FieldDescriptor) protoreflect.Value {
	switch f.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(true)
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(1)
	case protoreflect.StringKind:
		return protoreflect.ValueOfString("x")
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte("x"))
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(1)
	case protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(1)
	case protoreflect.Uint32Kind:
		return protoreflect.ValueOfUint32(1)
	case protoreflect.DoubleKind:
		return protoreflect.ValueOfFloat64(1)
	}
	return protoreflect.ValueOfUint64(1)
}

// checkCopied reports an error for each field of m that differs in the copy c.
func checkCopied(t *testing.T, m, c protoreflect.Message) {
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		switch {
		case v.Equal(c.Get(f)):
		case f.Kind() == protoreflect.MessageKind && !f.IsList() && !f.IsMap() && c.Has(f):
			checkCopied(t, v.Message(), c.Get(f).Message())
		default:
			t.Errorf("%s is not copied: see record_copy.go", f.FullName())
		}
		return true
	})
}

// A copy has every field, and modifying its mutable parts does not affect the original.
func TestCopiesHaveAllFields(t *testing.T) {
	vm := &logv1.VM{}
	node := &logv1.Node{}
	meta := &logv1.Meta{}
	for _, m := range []proto.Message{vm, node, meta} {
		fillFields(m.ProtoReflect(), 0)
	}
	checkCopied(t, vm.ProtoReflect(), copyVM(vm).ProtoReflect())
	checkCopied(t, node.ProtoReflect(), copyNode(node).ProtoReflect())
	checkCopied(t, meta.ProtoReflect(), logv1.Shallow(meta).ProtoReflect())
	oldVM := clone(vm)
	oldNode := clone(node)
	v := copyVM(vm)
	n := copyNode(node)
	for _, m := range []proto.Message{v.Placement, n.Host.Allocated} {
		proto.Reset(m)
	}
	v.PreparedNodes[0] = 7
	v.Name = "y"
	n.Host.Epoch = 7
	if !proto.Equal(vm, oldVM) || !proto.Equal(node, oldNode) {
		t.Error("a change of a copy changed the record")
	}
}
