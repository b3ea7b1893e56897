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
	const magic, version = 0xb007f457, 0x00020001
	be := binary.BigEndian
	file, root := t.appendNode(be.AppendUint32(be.AppendUint32(be.AppendUint32(nil, magic), version), 0))
	be.PutUint32(file[8:], root)
	return file
}

// appendNode appends the children of a node and then the node. The second result is the node's offset with its flags.
func (t *trie) appendNode(file []byte) (_ []byte, reference uint32) {
	const hasValues, hasChildren = 0x40000000, 0x20000000
	be := binary.BigEndian
	first, last := 255, 0
	for c := range t.children {
		first, last = min(first, int(c)), max(last, int(c))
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
		file, reference = append(append(file, byte(first), byte(last)), children...), reference|hasChildren
	}
	if t.values != nil || children == nil { // an empty index needs a node, too
		file, reference = be.AppendUint32(file, uint32(len(t.values))), reference|hasValues
	}
	for priority, value := range t.values {
		file = append(append(be.AppendUint32(file, uint32(priority)), value...), 0)
	}
	return file, reference
}
