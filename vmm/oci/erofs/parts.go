package erofs

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
)

func encodeSuperblock(root *Inode, inodes int, blocks, meta uint32, uuid [16]byte) []byte {
	const magic = 0xe0f5e1e2
	b := make([]byte, 128)
	le := binary.LittleEndian
	le.PutUint32(b, magic)
	b[12] = blockBits
	le.PutUint16(b[14:], uint16(root.nid))
	le.PutUint64(b[16:], uint64(inodes))
	le.PutUint32(b[36:], blocks)
	le.PutUint32(b[40:], meta)
	copy(b[48:], uuid[:])
	return b
}

// sortedNames returns the names in a directory, including "." and "..", in byte order.
func (i *Inode) sortedNames() []string {
	list := slices.AppendSeq([]string{".", ".."}, maps.Keys(i.Entries))
	slices.Sort(list)
	return list
}

// splitIntoBlocks groups the names of a directory by the block that stores them.
func splitIntoBlocks(names []string) (list [][]string) {
	size := 0
	from := 0
	for n, name := range names {
		size += direntSize + len(name)
		if size > blockSize {
			list = append(list, names[from:n])
			from = n
			size = direntSize + len(name)
		}
	}
	return append(list, names[from:])
}

func (i *Inode) directorySize() uint64 {
	list := splitIntoBlocks(i.sortedNames())
	size := uint64(len(list)-1) * blockSize
	for _, name := range list[len(list)-1] {
		size += uint64(direntSize + len(name))
	}
	return size
}

// encodeDirectory returns the content of a directory.
func (i *Inode) encodeDirectory() (out []byte) {
	list := splitIntoBlocks(i.sortedNames())
	for n, names := range list {
		at := len(names) * direntSize
		start := len(out)
		for _, name := range names {
			of := i.Entries[name]
			switch name {
			case ".":
				of = i
			case "..":
				of = i.parent
			}
			out = binary.LittleEndian.AppendUint64(out, of.nid)
			out = binary.LittleEndian.AppendUint16(out, uint16(at))
			out = append(out, fileType(of.Mode), 0)
			at += len(name)
		}
		for _, name := range names {
			out = append(out, name...)
		}
		if n < len(list)-1 {
			out = append(out, make([]byte, blockSize-(len(out)-start))...)
		}
	}
	return out
}

func fileType(mode uint32) byte {
	return map[uint32]byte{TypeRegular: 1, TypeDir: 2, TypeFifo: 5, TypeLink: 7}[mode&TypeMask]
}

type xattrPrefix struct {
	prefix string
	number byte
}

// xattrPrefixes maps the supported name prefixes to their EROFS indexes.
var xattrPrefixes = []xattrPrefix{{"user.", 1}, {"trusted.", 4}, {"security.", 6}}

// packXattrs returns extended attributes as they are stored with an inode.
func packXattrs(all map[string]string) ([]byte, error) {
	if len(all) == 0 {
		return nil, nil
	}
	b := make([]byte, 12)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		i := slices.IndexFunc(xattrPrefixes, func(x xattrPrefix) bool {
			return strings.HasPrefix(name, x.prefix)
		})
		if i < 0 {
			return nil, fmt.Errorf("the extended attribute %.80q is not supported", name)
		}

		rest := name[len(xattrPrefixes[i].prefix):]
		value := all[name]
		if len(rest) > 255 || len(b)+4+len(rest)+len(value) > maxXattrs {
			return nil, fmt.Errorf("the extended attributes have more than %d bytes", maxXattrs)
		}
		b = append(b, byte(len(rest)), xattrPrefixes[i].number)
		b = binary.LittleEndian.AppendUint16(b, uint16(len(value)))
		b = append(append(b, rest...), value...)
		b = append(b, make([]byte, -len(b)&3)...) // entries are aligned to 4 bytes
	}
	return b, nil
}

// writeBuffer combines writes at ascending offsets, and fills the gaps with zeros.
type writeBuffer struct {
	f    File
	at   int64
	data []byte
}

func (b *writeBuffer) writeAt(at int64, p []byte) error {
	if len(b.data) > 1<<20 {
		if err := b.flush(); err != nil {
			return err
		}
	}
	b.data = append(b.data, make([]byte, at-b.at-int64(len(b.data)))...)
	b.data = append(b.data, p...)
	return nil
}

func (b *writeBuffer) flush() error {
	_, err := b.f.WriteAt(b.data, b.at)
	b.at += int64(len(b.data))
	b.data = b.data[:0]
	return err
}
