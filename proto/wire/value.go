package wire

import (
	"bytes"
	"maps"
)

// CloneList returns a copy of a list, or nil for an empty one.
func CloneList[E any](list []E) []E {
	if len(list) == 0 { // most are, and append would call the runtime
		return nil
	}
	return append([]E(nil), list...)
}

// EqualList reports whether two fields have the same bytes.
func EqualList(a, b []byte) bool { return bytes.Equal(a, b) }

// CloneMap returns a copy of a map, or nil for an empty one.
func CloneMap(m map[string]string) map[string]string {
	if len(m) == 0 {
		return nil
	}
	return maps.Clone(m)
}

// EqualMap reports whether two maps have the same entries.
func EqualMap(a, b map[string]string) bool { return maps.Equal(a, b) }

// CloneOptional returns a copy of an optional field.
func CloneOptional[T any](p *T) *T {
	if p == nil {
		return nil
	}
	return new(*p)
}

// EqualOptional reports whether two optional fields are both unset, or have the same value.
func EqualOptional[T comparable](a, b *T) bool {
	if a == nil || b == nil {
		return a == b
	}
	return *a == *b
}
