package wire

import (
	"cmp"
	"slices"
	"strconv"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protowire"
)

// Messages are written back to front, so the length of a message is known when its length prefix is
// written.

// invalidText is the panic of PutString.
type invalidText string

// TryAppend appends the encoding of x to b. The result is false if a string is not valid UTF-8.
func TryAppend(b []byte, x Message) (extended []byte, ok bool) {
	defer func() {
		failure := recover()
		if _, isInvalidText := failure.(invalidText); failure != nil && !isInvalidText {
			panic(failure)
		}
	}()

	size := x.SizeWire()
	b = slices.Grow(b, size)[:len(b)+size]
	x.WriteWire(b, len(b))
	return b, true
}

// PutVarint writes v so that it ends before b[i], and returns where it begins.
func PutVarint(b []byte, i int, v uint64) int {
	const more = 0x80 // each byte has seven bits of v, and this bit unless it is the last
	if v < more {
		b[i-1] = byte(v)
		return i - 1
	}

	begin := i - protowire.SizeVarint(v)
	at := begin
	for ; v >= more; v >>= 7 {
		b[at] = byte(v) | more
		at++
	}
	b[at] = byte(v)
	return begin
}

// PutBool writes a bool.
func PutBool(b []byte, i int, v bool) int {
	b[i-1] = 0
	if v {
		b[i-1] = 1
	}
	return i - 1
}

// PutBytes writes bytes without their length.
func PutBytes(b []byte, i int, v []byte) int {
	i -= len(v)
	copy(b[i:], v)
	return i
}

// PutString writes a string and its length. It panics if the string is not valid UTF-8.
func PutString(b []byte, i int, v string) int {
	if !utf8.ValidString(v) {
		panic(invalidText("not valid UTF-8, and so not to be encoded: " + strconv.Quote(v))) // fmt would move messages to the heap
	}
	i -= len(v)
	copy(b[i:], v)
	return PutVarint(b, i, uint64(len(v)))
}

// Backward appends the keys of a map in descending order.
func Backward[K cmp.Ordered, V any](keys []K, m map[K]V) []K {
	for k := range m {
		keys = append(keys, k)
	}
	slices.SortFunc(keys, func(a, b K) int { return cmp.Compare(b, a) })
	return keys
}
