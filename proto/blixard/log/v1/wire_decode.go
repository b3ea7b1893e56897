package logv1

import (
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// Decode has the same result as proto.Unmarshal, for any input. m must be empty, and does not refer to b afterwards.
//
// Generated code reads what Encode writes. Unknown fields and all errors are left to package proto.
func Decode(b []byte, m proto.Message) error {
	if x, ok := m.(wire); ok && tryDecode(b, x) {
		return nil
	}
	return proto.Unmarshal(b, m)
}

func tryDecode(b []byte, x wire) bool {
	ok := true
	x.readWire(reader{b: b, ok: &ok})
	return ok
}

// maxDepth limits the recursion of the generated decoders.
const maxDepth = 32

// reader has the unread bytes of one message. After a failure it is empty, and returns zero values.
type reader struct {
	b     []byte
	ok    *bool // shared with the readers of all enclosing messages
	depth int
}

func (r *reader) require(condition bool) bool {
	if !condition {
		r.b, *r.ok = nil, false
	}
	return condition
}

func (r *reader) varint() uint64 {
	v, n := protowire.ConsumeVarint(r.b)
	if r.require(n > 0) {
		r.b = r.b[n:]
	}
	return v
}

// nested returns a reader for the next value that has a length.
func (r *reader) nested() reader {
	inner := reader{ok: r.ok, depth: r.depth + 1}
	if n := r.varint(); r.require(n <= uint64(len(r.b)) && r.depth < maxDepth) {
		inner.b, r.b = r.b[:n], r.b[n:]
	}
	return inner
}

func (r *reader) bytes() []byte { return cloneList(r.nested().b) }

func (r *reader) string() string {
	b := r.nested().b
	r.require(utf8.Valid(b))
	return string(b)
}

// skipTag consumes the tag of a field below 16, and reports whether that field is next.
func (r *reader) skipTag(field protowire.Number, t protowire.Type) bool {
	isNext := len(r.b) > 0 && uint64(r.b[0]) == protowire.EncodeTag(field, t)
	if isNext {
		r.b = r.b[1:]
	}
	return isNext
}

func (r *reader) mapEntry(m *map[string]string) {
	if *m == nil {
		*m = map[string]string{}
	}
	entry := r.nested()
	entry.require(entry.skipTag(1, protowire.BytesType))
	key := entry.string()
	entry.require(entry.skipTag(2, protowire.BytesType))
	(*m)[key] = entry.string()
	r.require(len(entry.b) == 0)
}

func (r *reader) timestamp() *timestamppb.Timestamp {
	t, fields := &timestamppb.Timestamp{}, r.nested()
	if fields.skipTag(1, protowire.VarintType) {
		t.Seconds = int64(fields.varint())
	}
	if fields.skipTag(2, protowire.VarintType) {
		t.Nanos = int32(fields.varint())
	}
	r.require(len(fields.b) == 0)
	return t
}

func readInto[M wire](m M, r reader) M {
	m.readWire(r)
	return m
}
