package wire

import (
	"bytes"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// Time is a timestamp or a duration. Both have the same fields, and no generated methods.
type Time interface {
	*timestamppb.Timestamp | *durationpb.Duration
	proto.Message
	GetSeconds() int64
	GetNanos() int32
}

// The fields of a Time.
const (
	secondsField = 1
	nanosField   = 2
	timeTagSize  = 1 // bytes
)

// SizeTime is SizeWire for a Time.
func SizeTime[T Time](t T) (n int) {
	if seconds := t.GetSeconds(); seconds != 0 {
		n += timeTagSize + protowire.SizeVarint(uint64(seconds))
	}
	if nanos := t.GetNanos(); nanos != 0 {
		n += timeTagSize + protowire.SizeVarint(uint64(nanos))
	}
	return n + len(t.ProtoReflect().GetUnknown())
}

// WriteTime is WriteWire for a Time.
func WriteTime[T Time](b []byte, i int, t T) int {
	i = PutBytes(b, i, t.ProtoReflect().GetUnknown())
	if nanos := t.GetNanos(); nanos != 0 {
		i = PutVarint(b, i, uint64(nanos))
		i = PutVarint(b, i, protowire.EncodeTag(nanosField, protowire.VarintType))
	}
	if seconds := t.GetSeconds(); seconds != 0 {
		i = PutVarint(b, i, uint64(seconds))
		i = PutVarint(b, i, protowire.EncodeTag(secondsField, protowire.VarintType))
	}
	return i
}

// TimeHasUnknown is HasUnknown for a Time.
func TimeHasUnknown[T Time](t T) bool { return t != nil && len(t.ProtoReflect().GetUnknown()) > 0 }

// Timestamp reads a timestamp.
func (r *Reader) Timestamp() *timestamppb.Timestamp {
	seconds, nanos := r.time()
	return &timestamppb.Timestamp{Seconds: seconds, Nanos: nanos}
}

// CloneTimestamp returns a copy of a timestamp, which may be nil.
func CloneTimestamp(t *timestamppb.Timestamp) *timestamppb.Timestamp {
	if t == nil {
		return nil
	}
	return withUnknownOf(t, &timestamppb.Timestamp{Seconds: t.Seconds, Nanos: t.Nanos})
}

// Duration reads a duration.
func (r *Reader) Duration() *durationpb.Duration {
	seconds, nanos := r.time()
	return &durationpb.Duration{Seconds: seconds, Nanos: nanos}
}

// CloneDuration returns a copy of a duration, which may be nil.
func CloneDuration(t *durationpb.Duration) *durationpb.Duration {
	if t == nil {
		return nil
	}
	return withUnknownOf(t, &durationpb.Duration{Seconds: t.Seconds, Nanos: t.Nanos})
}

// EqualTime is EqualTo for a Time.
func EqualTime[T Time](a, b T) bool {
	if a == b || a == nil || b == nil {
		return a == b
	}
	isSameTime := a.GetSeconds() == b.GetSeconds() && a.GetNanos() == b.GetNanos()
	return isSameTime && bytes.Equal(a.ProtoReflect().GetUnknown(), b.ProtoReflect().GetUnknown())
}

func (r *Reader) time() (seconds int64, nanos int32) {
	fields := r.Nested()
	if fields.skipTag(secondsField, protowire.VarintType) {
		seconds = int64(fields.Varint())
	}
	if fields.skipTag(nanosField, protowire.VarintType) {
		nanos = int32(fields.Varint())
	}
	r.Require(!fields.More())
	return seconds, nanos
}

func withUnknownOf[T Time](from, to T) T {
	if unknown := from.ProtoReflect().GetUnknown(); len(unknown) > 0 {
		to.ProtoReflect().SetUnknown(CloneList(unknown))
	}
	return to
}
