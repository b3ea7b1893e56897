package sorted

import (
	"cmp"
	"slices"
)

// Between two changes, minKeys <= len(keys) < splitKeys. Only the root may have fewer keys.
const (
	minKeys   = 8
	splitKeys = 32
)

// A node is a leaf with a value for each key, or an inner node whose keys separate its children:
//
//	each key below children[i] < keys[i] <= each key below children[i+1]
//
// All leaves have the same depth. Only its owner changes a node.
type node[K cmp.Ordered, V any] struct {
	keys     []K // an inner node shares the array with its copies, and never writes to it
	children []*node[K, V]
	hint     int // the rank of the last key that was set; any number is correct
	size     int // the number of values in the subtree
	owner    *owner
	values   []V
}

func (n *node[K, V]) isLeaf() bool { return n.children == nil }

// rank returns how many of the sorted keys are at most key. If that is hint, two comparisons are enough.
func rank[K cmp.Ordered](keys []K, key K, hint int) int {
	low := 0
	high := len(keys)
	hint = min(hint, high)
	switch {
	case hint > 0 && key < keys[hint-1]:
		high = hint - 1
	case hint < high && key >= keys[hint]:
		low = hint + 1
	default:
		return hint
	}

	for low < high {
		middle := (low + high) / 2
		if key < keys[middle] {
			high = middle
		} else {
			low = middle + 1
		}
	}
	return low
}

// find returns the position that key has or would get among the sorted keys, and reports whether it is there.
func find[K cmp.Ordered](keys []K, key K, hint int) (int, bool) {
	i := rank(keys, key, hint)
	if i > 0 && keys[i-1] == key {
		return i - 1, true
	}
	return i, false
}

// ownedBy returns n if it belongs to o, and otherwise a copy that does.
func (n *node[K, V]) ownedBy(o *owner) *node[K, V] {
	if n.owner == o {
		return n
	}

	copied := *n
	copied.owner = o
	if n.isLeaf() {
		capacity := min(2*len(n.keys), splitKeys)
		copied.keys = append(make([]K, 0, capacity), n.keys...)
		copied.values = append(make([]V, 0, capacity), n.values...)
	} else {
		copied.children = slices.Clone(n.children)
	}
	return &copied
}

// ownChild returns the child i, which the owner of n may then change.
func (n *node[K, V]) ownChild(i int) *node[K, V] {
	n.children[i] = n.children[i].ownedBy(n.owner)
	return n.children[i]
}

// set is Map.Set for a subtree. The caller must split n if it has become too large.
func (n *node[K, V]) set(key K, value V) (old V, existed bool) {
	if n.isLeaf() {
		return n.setInLeaf(key, value)
	}

	i := rank(n.keys, key, n.hint)
	n.hint = i
	child := n.ownChild(i)
	old, existed = child.set(key, value)
	if !existed {
		n.size++
	}

	if len(child.keys) >= splitKeys {
		n.splitChild(i)
	}
	return old, existed
}

func (n *node[K, V]) setInLeaf(key K, value V) (old V, existed bool) {
	i, existed := find(n.keys, key, n.hint)
	n.hint = i + 1
	if existed {
		old = n.values[i]
		n.values[i] = value
		return old, true
	}

	n.keys = insert(n.keys, i, key)
	n.values = insert(n.values, i, value)
	n.size++
	return old, false
}

// insert is slices.Insert for one element. It is far less code, which Go compiles for each type of map.
func insert[E any](list []E, i int, element E) []E {
	list = append(list, element)
	copy(list[i+1:], list[i:])
	list[i] = element
	return list
}

// splitChild moves the lower half of the owned child i to a new child. The upper half keeps the spare
// capacity, because most keys arrive in ascending order.
func (n *node[K, V]) splitChild(i int) {
	upper := n.children[i]
	half := len(upper.keys) / 2
	separator := upper.keys[half]
	lower := &node[K, V]{owner: n.owner, keys: slices.Clone(upper.keys[:half])}

	if upper.isLeaf() {
		lower.values = slices.Clone(upper.values[:half])
		lower.size = half
		upper.keys = slices.Delete(upper.keys, 0, half)
		upper.values = slices.Delete(upper.values, 0, half)
	} else {
		lower.children = slices.Clone(upper.children[:half+1])
		lower.size = sizeOf(lower.children)
		upper.keys = upper.keys[half+1:]
		upper.children = slices.Delete(upper.children, 0, half+1)
	}
	upper.size -= lower.size

	n.keys = slices.Concat(n.keys[:i], []K{separator}, n.keys[i:])
	n.children = insert(n.children, i, lower)
}

// remove deletes a key that the subtree has. The caller must merge n if it has become too small.
func (n *node[K, V]) remove(key K) {
	n.size--
	if n.isLeaf() {
		i, _ := find(n.keys, key, n.hint)
		n.keys = slices.Delete(n.keys, i, i+1)
		n.values = slices.Delete(n.values, i, i+1)
		return
	}

	i := rank(n.keys, key, n.hint)
	child := n.ownChild(i)
	child.remove(key)
	if len(child.keys) < minKeys {
		n.mergeChildren(max(i-1, 0))
	}
}

// mergeChildren joins the children i and i+1, and splits the result evenly if it is too large.
func (n *node[K, V]) mergeChildren(i int) {
	lower := n.ownChild(i)
	upper := n.children[i+1]
	if lower.isLeaf() {
		lower.keys = append(lower.keys, upper.keys...)
		lower.values = append(lower.values, upper.values...)
	} else {
		lower.keys = slices.Concat(lower.keys, n.keys[i:i+1], upper.keys)
		lower.children = append(lower.children, upper.children...)
	}
	lower.size += upper.size

	n.keys = slices.Concat(n.keys[:i], n.keys[i+1:])
	n.children = slices.Delete(n.children, i+1, i+2)
	if len(lower.keys) >= splitKeys {
		n.splitChild(i)
	}
}

// ascend is Map.Ascend for a subtree. The result is false if yield has returned false.
func (n *node[K, V]) ascend(from K, yield func(K, V) bool) bool {
	if n.isLeaf() {
		for i, _ := find(n.keys, from, n.hint); i < len(n.keys); i++ {
			if !yield(n.keys[i], n.values[i]) {
				return false
			}
		}
		return true
	}

	for i := rank(n.keys, from, n.hint); i < len(n.children); i++ {
		if !n.children[i].ascend(from, yield) {
			return false
		}
	}
	return true
}

// descend is Map.Descend for a subtree. The result is false if yield has returned false.
func (n *node[K, V]) descend(from K, yield func(K, V) bool) bool {
	atMost := rank(n.keys, from, n.hint)
	if n.isLeaf() {
		for i := atMost - 1; i >= 0; i-- {
			if !yield(n.keys[i], n.values[i]) {
				return false
			}
		}
		return true
	}

	for i := atMost; i >= 0; i-- {
		if !n.children[i].descend(from, yield) {
			return false
		}
	}
	return true
}

// countBelow returns the number of keys in the subtree that are less than limit.
func (n *node[K, V]) countBelow(limit K) int {
	i, _ := find(n.keys, limit, n.hint)
	if n.isLeaf() {
		return i
	}
	return sizeOf(n.children[:i]) + n.children[i].countBelow(limit)
}

func sizeOf[K cmp.Ordered, V any](subtrees []*node[K, V]) (size int) {
	for _, n := range subtrees {
		size += n.size
	}
	return size
}
