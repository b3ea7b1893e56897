package erofs

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// The offsets of the fields in struct erofs_super_block. The other fields are zero.
const (
	magicAt     = 0
	blockBitsAt = 12
	rootNidAt   = 14
	inodesAt    = 16
	blocksAt    = 36
	metaBlockAt = 40
	uuidAt      = 48

	superblockSize = 128
)

func encodeSuperblock(root *Inode, inodes int, blocks, metaBlock uint32, uuid [16]byte) []byte {
	const magic = 0xe0f5e1e2

	le := binary.LittleEndian
	b := make([]byte, superblockSize)
	le.PutUint32(b[magicAt:], magic)
	b[blockBitsAt] = blockBits
	le.PutUint16(b[rootNidAt:], uint16(root.nid))
	le.PutUint64(b[inodesAt:], uint64(inodes))
	le.PutUint32(b[blocksAt:], blocks)
	le.PutUint32(b[metaBlockAt:], metaBlock)
	copy(b[uuidAt:], uuid[:])
	return b
}

// sortedNames returns the names in a directory, including "." and "..", in byte order.
func (i *Inode) sortedNames() []string {
	list := slices.AppendSeq([]string{".", ".."}, maps.Keys(i.Entries))
	slices.Sort(list)
	return list
}

// splitIntoBlocks groups the names of a directory by the block that stores them.
func splitIntoBlocks(names []string) (blocks [][]string) {
	start := 0 // the first name of the present block
	used := 0  // bytes of that block
	for n, name := range names {
		size := direntSize + len(name)
		if used+size > blockSize {
			blocks = append(blocks, names[start:n])
			start = n
			used = 0
		}
		used += size
	}
	return append(blocks, names[start:])
}

// directorySize returns the length of the result of encodeDirectory.
func (i *Inode) directorySize() uint64 {
	blocks := splitIntoBlocks(i.sortedNames())
	last := len(blocks) - 1

	size := uint64(last) * blockSize
	for _, name := range blocks[last] {
		size += uint64(direntSize + len(name))
	}
	return size
}

// encodeDirectory returns the content of a directory. Each block has a struct erofs_dirent for each of
// its entries, and then their names.
func (i *Inode) encodeDirectory() (out []byte) {
	for _, names := range splitIntoBlocks(i.sortedNames()) {
		out = padTo(out, blockSize) // fills the previous block, so only the last one is short

		nameOffset := len(names) * direntSize
		for _, name := range names {
			entry := i.entry(name)
			out = binary.LittleEndian.AppendUint64(out, entry.nid)
			out = binary.LittleEndian.AppendUint16(out, uint16(nameOffset))
			out = append(out, fileType(entry.Mode), 0) // the second byte is reserved
			nameOffset += len(name)
		}
		for _, name := range names {
			out = append(out, name...)
		}
	}
	return out
}

// entry returns the inode with a name in a directory, which may be "." or "..".
func (i *Inode) entry(name string) *Inode {
	switch name {
	case ".":
		return i
	case "..":
		return i.parent
	}
	return i.Entries[name]
}

// fileType returns the EROFS_FT constant for a mode.
func fileType(mode uint32) byte {
	switch mode & TypeMask {
	case TypeRegular:
		return 1
	case TypeDir:
		return 2
	case TypeFifo:
		return 5
	case TypeLink:
		return 7
	}
	return 0
}

// The format of extended attributes, in bytes.
const (
	xattrHeaderSize = 12 // struct erofs_xattr_ibody_header, which is all zeros here
	xattrEntrySize  = 4  // struct erofs_xattr_entry, before the name and the value
	xattrAlignment  = 4
	maxXattrName    = 255 // without the prefix
)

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

	b := make([]byte, xattrHeaderSize)
	for _, name := range slices.Sorted(maps.Keys(all)) {
		i := slices.IndexFunc(xattrPrefixes, func(x xattrPrefix) bool { return strings.HasPrefix(name, x.prefix) })
		if i < 0 {
			return nil, fmt.Errorf("the extended attribute %.80q is not supported", name)
		}
		known := xattrPrefixes[i]
		suffix := strings.TrimPrefix(name, known.prefix)
		value := all[name]

		size := xattrEntrySize + len(suffix) + len(value)
		if len(suffix) > maxXattrName || len(b)+size > maxXattrs {
			return nil, fmt.Errorf("the extended attributes have more than %d bytes", maxXattrs)
		}

		b = append(b, byte(len(suffix)), known.number)
		b = binary.LittleEndian.AppendUint16(b, uint16(len(value)))
		b = append(b, suffix...)
		b = append(b, value...)
		b = padTo(b, xattrAlignment)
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
	if len(b.data) > bufferSize {
		if err := b.flush(); err != nil {
			return err
		}
	}

	gap := at - (b.at + int64(len(b.data)))
	b.data = append(b.data, make([]byte, gap)...)
	b.data = append(b.data, p...)
	return nil
}

func (b *writeBuffer) flush() error {
	_, err := b.f.WriteAt(b.data, b.at)
	b.at += int64(len(b.data))
	b.data = b.data[:0]
	return err
}
