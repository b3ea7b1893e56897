package logv1

import (
	"bytes"
	"maps"

	"google.golang.org/protobuf/types/known/timestamppb"
)

// Value is a pointer to a message of this package.
type Value[M any] interface {
	shallow() M
	clone() M
	equal(M) bool
}

// Clone returns a deep copy, as proto.CloneOf does. The copy of nil is nil.
func Clone[M Value[M]](m M) M { return m.clone() }

// Shallow returns a copy with lists of its own. The copy shares nested messages, maps and bytes with m. The copy of nil is nil.
func Shallow[M Value[M]](m M) M { return m.shallow() }

// Equal reports whether two messages have the same fields, as proto.Equal does. Nil differs from an empty message.
// Unknown fields must also have the same order.
func Equal[M Value[M]](a, b M) bool { return a.equal(b) }

// Generated code calls the functions below.

func cloneList[E any](list []E) []E { return append([]E(nil), list...) }

func equalList(a, b []byte) bool { return bytes.Equal(a, b) }

func cloneMap(m map[string]string) map[string]string {
	if len(m) == 0 {
		return nil
	}
	return maps.Clone(m)
}

func equalMap(a, b map[string]string) bool { return maps.Equal(a, b) }

func cloneOptional[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}

func equalOptional[T comparable](a, b *T) bool { return a == b || a != nil && b != nil && *a == *b }

func cloneTimestamp(t *timestamppb.Timestamp) *timestamppb.Timestamp {
	if t == nil {
		return nil
	}
	c := &timestamppb.Timestamp{Seconds: t.Seconds, Nanos: t.Nanos}
	if unknown := t.ProtoReflect().GetUnknown(); len(unknown) > 0 {
		c.ProtoReflect().SetUnknown(cloneList(unknown))
	}
	return c
}

func equalTimestamp(a, b *timestamppb.Timestamp) bool {
	return a == b || a != nil && b != nil && a.Seconds == b.Seconds && a.Nanos == b.Nanos &&
		bytes.Equal(a.ProtoReflect().GetUnknown(), b.ProtoReflect().GetUnknown())
}
