package core

import (
	"cmp"
	"reflect"
	"testing"
)

// expectEqual ends the test unless got equals want. what names the value in the failure.
func expectEqual[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Fatalf("%s: got %+v, want %+v", what, got, want)
	}
}

// expectBetween ends the test unless least <= got <= most.
func expectBetween[T cmp.Ordered](t testing.TB, what string, got, least, most T) {
	t.Helper()
	if got < least || got > most {
		t.Fatalf("%s: got %v, want %v to %v", what, got, least, most)
	}
}

// expectAtLeast ends the test if got is less than least.
func expectAtLeast[T cmp.Ordered](t testing.TB, what string, got, least T) {
	t.Helper()
	if got < least {
		t.Fatalf("%s: got %v, want at least %v", what, got, least)
	}
}

// forEachCase runs check as a subtest for each case.
func forEachCase[C any](t *testing.T, cases map[string]C, check func(*testing.T, C)) {
	for name, c := range cases {
		t.Run(name, func(t *testing.T) { check(t, c) })
	}
}
