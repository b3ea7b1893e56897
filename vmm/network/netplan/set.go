package netplan

import (
	"iter"
	"maps"
)

// Set holds the entries of one kind, and their changes since the last [Plan.Settle]. The iterators have no order.
type Set[T comparable] struct {
	rows           map[T]int // the number of rows that contribute the entry
	added, removed map[T]struct{}
}

// All returns the entries.
func (s *Set[T]) All() iter.Seq[T] { return maps.Keys(s.rows) }

// Added returns the entries that are new.
func (s *Set[T]) Added() iter.Seq[T] { return maps.Keys(s.added) }

// Removed returns the entries that the set had, and no longer has.
func (s *Set[T]) Removed() iter.Seq[T] { return maps.Keys(s.removed) }

// Changed reports whether an entry was added or removed.
func (s *Set[T]) Changed() bool { return len(s.added)+len(s.removed) > 0 }

// Has reports whether the set has an entry.
func (s *Set[T]) Has(entry T) bool { return s.rows[entry] > 0 }

// Len returns the number of entries.
func (s *Set[T]) Len() int { return len(s.rows) }

// direction is whether a row comes or goes.
type direction int

const (
	add    direction = 1
	remove direction = -1
)

func (s *Set[T]) count(entry T, d direction) {
	if s.rows == nil {
		s.rows = map[T]int{}
	}
	if s.added == nil {
		s.added = map[T]struct{}{}
		s.removed = map[T]struct{}{}
	}

	s.rows[entry] += int(d)
	switch n := s.rows[entry]; {
	case n == 0:
		delete(s.rows, entry)
		record(entry, s.removed, s.added)
	case n == 1 && d == add:
		record(entry, s.added, s.removed)
	}
}

// record notes a change, unless it undoes the opposite one.
func record[T comparable](entry T, changes, opposite map[T]struct{}) {
	if _, undone := opposite[entry]; undone {
		delete(opposite, entry)
	} else {
		changes[entry] = struct{}{}
	}
}

func (s *Set[T]) settle() {
	s.added = nil
	s.removed = nil
}
