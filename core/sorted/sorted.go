// Package sorted has the ordered, copy-on-write map of the state and its indexes.
//
// The map is a B+ tree that suits the way in which the state is used. An entry of the log changes about twenty maps,
// mostly next to their previous change, so each node first tries that position. A read between two entries copies all
// maps, so the nodes are small, and the copies of an inner node share its keys.
package sorted

import "cmp"

// Map is an ordered map. The zero value is empty. Several goroutines may read a map that does not change.
// An iteration must not continue after a key was added or removed.
type Map[K cmp.Ordered, V any] struct {
	root  *node[K, V] // nil before the first Set
	owner *owner      // nil while all nodes may be shared
}

// An owner marks the nodes that only one map has. Its address is its identity, so its size must not be zero.
type owner byte

// Copy returns an independent copy in constant time. Copy writes to m.
func (m *Map[K, V]) Copy() *Map[K, V] {
	m.owner = nil
	return &Map[K, V]{root: m.root}
}

// Len returns the number of keys.
func (m *Map[K, V]) Len() int {
	if m.root == nil {
		return 0
	}
	return m.root.size
}

// Get returns the value of a key, and reports whether the key exists.
func (m *Map[K, V]) Get(key K) (value V, exists bool) {
	n := m.root
	if n == nil {
		return value, false
	}
	for !n.isLeaf() {
		n = n.children[rank(n.keys, key, n.hint)]
	}

	i, exists := find(n.keys, key, n.hint)
	if !exists {
		return value, false
	}
	return n.values[i], true
}

// Set stores a value, and returns what Get returned before.
func (m *Map[K, V]) Set(key K, value V) (V, bool) {
	m.ownRoot()
	old, existed := m.root.set(key, value)

	if len(m.root.keys) >= splitKeys {
		m.root = &node[K, V]{owner: m.owner, children: []*node[K, V]{m.root}, size: m.root.size}
		m.root.splitChild(0)
	}
	return old, existed
}

// Delete removes a key, and returns what Get returned before.
func (m *Map[K, V]) Delete(key K) (V, bool) {
	old, existed := m.Get(key)
	if !existed { // no node is copied
		return old, false
	}

	m.ownRoot()
	m.root.remove(key)
	if len(m.root.children) == 1 {
		m.root = m.root.children[0]
	}
	return old, true
}

// ownRoot gives m a root that it may change.
func (m *Map[K, V]) ownRoot() {
	if m.owner == nil {
		m.owner = new(owner)
	}
	if m.root == nil {
		m.root = &node[K, V]{owner: m.owner}
	}
	m.root = m.root.ownedBy(m.owner)
}

// Min returns the first entry, and reports whether there is one.
func (m *Map[K, V]) Min() (key K, value V, exists bool) {
	if m.Len() == 0 {
		return key, value, false
	}

	n := m.root
	for !n.isLeaf() {
		n = n.children[0]
	}
	return n.keys[0], n.values[0], true
}

// Scan yields all entries in ascending order.
func (m *Map[K, V]) Scan(yield func(K, V) bool) {
	first, _, _ := m.Min()
	m.Ascend(first, yield)
}

// Ascend yields the entries with a key of at least from, in ascending order.
func (m *Map[K, V]) Ascend(from K, yield func(K, V) bool) {
	if m.root != nil {
		m.root.ascend(from, yield)
	}
}

// Descend yields the entries with a key of at most from, in descending order.
func (m *Map[K, V]) Descend(from K, yield func(K, V) bool) {
	if m.root != nil {
		m.root.descend(from, yield)
	}
}

// Count returns the number of keys that are at least from, and less than to. The cost is O(log n).
func (m *Map[K, V]) Count(from, to K) int {
	if m.root == nil {
		return 0
	}
	return m.root.countBelow(to) - m.root.countBelow(from)
}

// Keys returns all keys in ascending order.
func (m *Map[K, V]) Keys() []K {
	keys := make([]K, 0, m.Len())
	for key := range m.Scan {
		keys = append(keys, key)
	}
	return keys
}

// Values returns all values in the order of their keys.
func (m *Map[K, V]) Values() []V {
	values := make([]V, 0, m.Len())
	for _, v := range m.Scan {
		values = append(values, v)
	}
	return values
}
