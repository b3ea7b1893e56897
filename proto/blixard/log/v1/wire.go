package logv1

import (
	"fmt"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/proto/wire"
)

// Encode returns the same bytes as proto.MarshalOptions{Deterministic: true}, so equal messages
// have equal bytes. Encode panics if a string is not valid UTF-8, because no program could decode
// the message.
func Encode(m proto.Message) []byte {
	generated, ok := m.(wire.Message)
	if !ok {
		encoded, err := proto.MarshalOptions{Deterministic: true}.Marshal(m)
		if err != nil {
			panic(fmt.Sprintf("%T does not marshal: %v", m, err))
		}
		return encoded
	}

	// WriteWire fills the buffer from its end.
	encoded := make([]byte, generated.SizeWire())
	if unwritten := generated.WriteWire(encoded, len(encoded)); unwritten != 0 {
		panic(fmt.Sprintf("%T: %d bytes too few were written", m, unwritten))
	}
	return encoded
}

// Append has the same result as MarshalAppend of proto.MarshalOptions, including its error for invalid UTF-8.
func Append(b []byte, m proto.Message) ([]byte, error) {
	if x, ok := m.(wire.Message); ok {
		if extended, ok := wire.TryAppend(b, x); ok {
			return extended, nil
		}
	}
	return proto.MarshalOptions{}.MarshalAppend(b, m)
}

// Size returns the length of Encode(m), for a message with generated code: see package wire.
func Size(m proto.Message) int { return m.(wire.Message).SizeWire() }

// Decode has the same result as proto.Unmarshal, for any input. m must be empty, and does not refer to b afterwards.
//
// Generated code reads what Encode writes. Unknown fields and all errors are left to package proto.
func Decode(b []byte, m proto.Message) error {
	if x, ok := m.(wire.Message); ok && wire.TryDecode(b, x) {
		return nil
	}
	return proto.Unmarshal(b, m)
}

// Value is a pointer to a message with generated code.
type Value[M any] interface {
	ShallowCopy() M
	DeepCopy() M
	EqualTo(M) bool
}

// Clone returns a deep copy, as proto.CloneOf does. The copy of nil is nil.
func Clone[M Value[M]](m M) M { return m.DeepCopy() }

// Shallow returns a copy with lists of its own. The copy shares nested messages, maps and bytes with m. The copy of nil is nil.
func Shallow[M Value[M]](m M) M { return m.ShallowCopy() }

// Equal reports whether two messages have the same fields, as proto.Equal does. Nil differs from an empty message.
// Unknown fields must also have the same order.
func Equal[M Value[M]](a, b M) bool { return a.EqualTo(b) }
