package wire

import (
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
)

// TryDecode reads b into x, and reports whether the generated code has understood all of it.
func TryDecode(b []byte, x Message) bool {
	ok := true
	x.ReadWire(Reader{b: b, ok: &ok})
	return ok
}

// maxDepth limits the recursion of the generated decoders.
const maxDepth = 32

// Reader has the unread bytes of one message. After a failure it is empty, and returns zero values.
type Reader struct {
	b     []byte
	ok    *bool // shared with the readers of all enclosing messages
	depth int
}

// More reports whether unread bytes are left.
func (r *Reader) More() bool { return len(r.b) > 0 }

// Require makes the decoding fail unless condition is true, and returns condition.
func (r *Reader) Require(condition bool) bool {
	if !condition {
		r.b = nil
		*r.ok = false
	}
	return condition
}

// Varint reads a number.
func (r *Reader) Varint() uint64 {
	v, n := protowire.ConsumeVarint(r.b)
	if r.Require(n > 0) {
		r.b = r.b[n:]
	}
	return v
}

// Nested returns a Reader for the next value that has a length.
func (r *Reader) Nested() Reader {
	inner := Reader{ok: r.ok, depth: r.depth + 1}
	size := r.Varint()
	isComplete := size <= uint64(len(r.b))
	if !r.Require(isComplete && r.depth < maxDepth) {
		return inner
	}

	inner.b = r.b[:size]
	r.b = r.b[size:]
	return inner
}

// Bytes reads bytes, and returns a copy.
func (r *Reader) Bytes() []byte { return CloneList(r.Nested().b) }

// Text reads a string.
func (r *Reader) Text() string {
	b := r.Nested().b
	r.Require(utf8.Valid(b))
	return string(b)
}

// skipTag consumes the tag of a field below 16, and reports whether that field is next.
func (r *Reader) skipTag(field protowire.Number, t protowire.Type) bool {
	isNext := len(r.b) > 0 && uint64(r.b[0]) == protowire.EncodeTag(field, t)
	if isNext {
		r.b = r.b[1:]
	}
	return isNext
}

// The numbers of the fields of a map entry.
const (
	keyField   = 1
	valueField = 2
)

// MapEntry reads a key and its value into m.
func (r *Reader) MapEntry(m *map[string]string) {
	if *m == nil {
		*m = map[string]string{}
	}

	entry := r.Nested()
	entry.Require(entry.skipTag(keyField, protowire.BytesType))
	key := entry.Text()
	entry.Require(entry.skipTag(valueField, protowire.BytesType))
	(*m)[key] = entry.Text()
	r.Require(!entry.More())
}

// ReadInto reads all of r into m, and returns m.
func ReadInto[M Message](m M, r Reader) M {
	m.ReadWire(r)
	return m
}
