package placement

// tree is an immutable treap of hosts (Seidel and Aragon, 1996): a search tree by their keys, and a heap by their
// priorities. Nil is the empty tree. The B-tree of package sorted can't store a value for each subtree.
type tree struct {
	left, right *tree
	host        *indexedHost
	size        int
	most        offer
}

// priority depends only on the id, so the same hosts always form the same tree.
func (t *tree) priority() uint64 { return mix(t.host.id) }

// mix is the finalizer of SplitMix64.
func mix(p uint64) uint64 {
	p = (p ^ p>>30) * 0xbf58476d1ce4e5b9
	p = (p ^ p>>27) * 0x94d049bb133111eb
	return p ^ p>>31
}

func newTree(left *tree, h *indexedHost, right *tree) *tree {
	t := &tree{left: left, right: right, host: h, size: left.len() + 1 + right.len(), most: h.offer}
	if left != nil {
		t.most.include(&left.most)
	}
	if right != nil {
		t.most.include(&right.most)
	}
	return t
}

func (t *tree) len() int {
	if t == nil {
		return 0
	}
	return t.size
}

// with returns a tree that also has h.
func (t *tree) with(h *indexedHost) *tree {
	switch {
	case t == nil || mix(h.id) > t.priority():
		lower, higher := t.split(h.key)
		return newTree(lower, h, higher)
	case h.key < t.host.key:
		return newTree(t.left.with(h), t.host, t.right)
	}
	return newTree(t.left, t.host, t.right.with(h))
}

// split returns the hosts before and after a key that none of them has.
func (t *tree) split(key string) (lower, higher *tree) {
	if t == nil {
		return nil, nil
	}

	if key < t.host.key {
		lower, higher = t.left.split(key)
		return lower, t.withChildren(higher, t.right)
	}
	lower, higher = t.right.split(key)
	return t.withChildren(t.left, lower), higher
}

func (t *tree) withChildren(left, right *tree) *tree {
	if left == t.left && right == t.right {
		return t
	}
	return newTree(left, t.host, right)
}

// without returns a tree that lacks h, which must be in t.
func (t *tree) without(h *indexedHost) *tree {
	switch {
	case h == t.host:
		return concat(t.left, t.right)
	case h.key < t.host.key:
		return newTree(t.left.without(h), t.host, t.right)
	}
	return newTree(t.left, t.host, t.right.without(h))
}

// concat returns a tree with the hosts of a, followed by those of b.
func concat(a, b *tree) *tree {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	case a.priority() > b.priority():
		return newTree(a.left, a.host, concat(a.right, b))
	}
	return newTree(concat(a, b.left), b.host, b.right)
}

// search yields the hosts whose offer is enough, in the order of their keys. The result is false if yield has returned false.
func (t *tree) search(isEnough func(*offer) bool, yield func(*indexedHost) bool) bool {
	if t == nil || !isEnough(&t.most) {
		return true
	}

	if !t.left.search(isEnough, yield) {
		return false
	}
	if isEnough(&t.host.offer) && !yield(t.host) {
		return false
	}
	return t.right.search(isEnough, yield)
}
