// Package sorted has the ordered, copy-on-write map of the state's indexes.
//
// Go compiles all methods of a generic type again in each package that can reach the type, also through
// unexported fields. So all maps with one type of key share one type of B-tree.
package sorted

import (
	"cmp"
	"sort"

	"github.com/tidwall/btree"
)

// Map is an ordered map. The zero value is empty. V must not be an interface.
type Map[K cmp.Ordered, V any] struct {
	tree btree.Map[K, any]
	// bound is at least the highest key. To ask the tree for that key would cost almost as much as a search.
	bound K

	// The entry that was set last, or a nil value. An operation looks up what it has just stored many times.
	lastKey   K
	lastValue any
}

// degree is half of the most children of a node. After a Copy, the first change of a node copies all its entries,
// so the nodes are smaller than the library's default.
const degree = 16

// Copy returns an independent copy in constant time. Copy writes to m.
func (m *Map[K, V]) Copy() Map[K, V] {
	if m.Len() == 0 {
		return Map[K, V]{}
	}
	return Map[K, V]{tree: *m.tree.Copy(), bound: m.bound}
}

// Len returns the number of keys.
func (m *Map[K, V]) Len() int { return m.tree.Len() }

// Get returns the value of a key, and reports whether the key exists.
func (m *Map[K, V]) Get(key K) (V, bool) {
	if m.lastValue != nil && key == m.lastKey {
		return m.lastValue.(V), true
	}
	if key > m.bound {
		var none V
		return none, false
	}
	return unbox[V](m.tree.Get(key))
}

// Set stores a value, and returns what Get returned before.
func (m *Map[K, V]) Set(key K, value V) (V, bool) {
	if m.Len() == 0 {
		m.tree = *btree.NewMap[K, any](degree)
	}

	m.lastKey = key
	m.lastValue = value

	// Many keys begin with a revision or a time, and so can be appended without a search.
	if key > m.bound {
		m.bound = key
		return unbox[V](m.tree.Load(key, m.lastValue))
	}
	return unbox[V](m.tree.Set(key, m.lastValue))
}

// Delete removes a key, and returns what Get returned before.
func (m *Map[K, V]) Delete(key K) (V, bool) {
	m.lastValue = nil
	return unbox[V](m.tree.Delete(key))
}

// Min returns the first entry, and reports whether there is one.
func (m *Map[K, V]) Min() (K, V, bool) {
	key, boxed, _ := m.tree.Min()
	value, ok := boxed.(V)
	return key, value, ok
}

// Scan yields all entries in ascending order.
func (m *Map[K, V]) Scan(yield func(K, V) bool) {
	m.tree.Scan(func(k K, v any) bool { return yield(k, v.(V)) })
}

// Ascend yields the entries with a key of at least from, in ascending order.
func (m *Map[K, V]) Ascend(from K, yield func(K, V) bool) {
	m.tree.Ascend(from, func(k K, v any) bool { return yield(k, v.(V)) })
}

// Descend yields the entries with a key of at most from, in descending order.
func (m *Map[K, V]) Descend(from K, yield func(K, V) bool) {
	m.tree.Descend(from, func(k K, v any) bool { return yield(k, v.(V)) })
}

// Count returns the number of keys that are at least from, and less than to. The cost is O(log² n).
func (m *Map[K, V]) Count(from, to K) int {
	return m.countBelow(to) - m.countBelow(from)
}

// countBelow returns the number of keys that are less than limit.
func (m *Map[K, V]) countBelow(limit K) int {
	return sort.Search(m.Len(), func(i int) bool {
		key, _, _ := m.tree.GetAt(i)
		return key >= limit
	})
}

// Keys returns all keys in ascending order.
func (m *Map[K, V]) Keys() []K { return m.tree.Keys() }

// Values returns all values in the order of their keys.
func (m *Map[K, V]) Values() []V {
	values := make([]V, 0, m.Len())
	for _, v := range m.Scan {
		values = append(values, v)
	}
	return values
}

// unbox converts a result of the B-tree. A missing value becomes the zero value.
func unbox[V any](boxed any, exists bool) (V, bool) {
	value, _ := boxed.(V)
	return value, exists
}
