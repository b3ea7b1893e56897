package hostkernel

import "encoding/binary"

// trie is an index such as modules.dep.bin. The modprobe of kmod reads no text files. The format is described in libkmod-index.c.
type trie struct {
	children map[byte]*trie
	values   []string
}

func (t *trie) add(key, value string) {
	for _, c := range []byte(key) {
		if t.children == nil {
			t.children = map[byte]*trie{}
		}
		if t.children[c] == nil {
			t.children[c] = new(trie)
		}
		t = t.children[c]
	}
	t.values = append(t.values, value)
}

func (t *trie) encode() []byte {
	const (
		magic   = 0xb007f457
		version = 0x00020001
		rootAt  = 8
	)
	be := binary.BigEndian
	header := be.AppendUint32(nil, magic)
	header = be.AppendUint32(header, version)
	header = be.AppendUint32(header, 0) // the reference to the root, which is written last

	file, root := t.appendNode(header)
	be.PutUint32(file[rootAt:], root)
	return file
}

// appendNode appends the children of a node and then the node. The second result is the node's offset with its flags.
func (t *trie) appendNode(file []byte) (_ []byte, reference uint32) {
	const (
		hasValues   = 0x40000000
		hasChildren = 0x20000000
	)
	be := binary.BigEndian

	// A node has a reference for each byte from its first child to its last. Without children, that range is empty.
	first := 255
	last := 0
	for c := range t.children {
		first = min(first, int(c))
		last = max(last, int(c))
	}
	var children []byte
	for c := first; c <= last; c++ {
		var child uint32
		if next := t.children[byte(c)]; next != nil {
			file, child = next.appendNode(file)
		}
		children = be.AppendUint32(children, child)
	}

	reference = uint32(len(file))
	if children != nil {
		file = append(file, byte(first), byte(last))
		file = append(file, children...)
		reference |= hasChildren
	}
	if t.values != nil || children == nil { // an empty index needs a node, too
		file = be.AppendUint32(file, uint32(len(t.values)))
		reference |= hasValues
	}
	for priority, value := range t.values {
		file = be.AppendUint32(file, uint32(priority))
		file = append(file, value...)
		file = append(file, 0)
	}
	return file, reference
}
