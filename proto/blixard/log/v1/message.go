package logv1

import (
	"fmt"
	"reflect"

	"google.golang.org/protobuf/proto"
)

// Encode returns the deterministic encoding of m, so equal messages have equal bytes. Encode panics if a string is not
// valid UTF-8, because no program could decode the message.
func Encode(m proto.Message) []byte {
	encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
	if err != nil {
		panic(fmt.Sprintf("%T does not marshal: %v", m, err))
	}
	return encoded
}

// Shallow returns a copy with lists of its own. The copy shares nested messages, maps and bytes with m. The copy of nil is nil.
func Shallow[T any, M interface {
	*T
	proto.Message
}](m M) M {
	if m == nil {
		return nil
	}

	copied := M(new(T))
	from := reflect.ValueOf(m).Elem()
	to := reflect.ValueOf(copied).Elem()
	for i := range from.NumField() {
		value := from.Field(i)
		isRuntimeState := !value.CanSet()
		if isRuntimeState || value.IsZero() {
			continue
		}

		isList := value.Kind() == reflect.Slice && value.Type() != reflect.TypeFor[[]byte]()
		if isList {
			value = reflect.AppendSlice(reflect.Zero(value.Type()), value)
		}
		to.Field(i).Set(value)
	}
	copied.ProtoReflect().SetUnknown(m.ProtoReflect().GetUnknown())
	return copied
}

// Equal is proto.Equal for two messages of the same type, so it also suits slices.EqualFunc.
func Equal[M proto.Message](a, b M) bool { return proto.Equal(a, b) }
