// Package erofs writes EROFS file systems: the read-only root of a VM with a container image.
//
// A file system is written in one pass. File data comes first, as it arrives, and the metadata
// follows:
//
//	block 0    superblock
//	block 1..  data of files, each from the beginning of a block
//	           long directories
//	           inodes, with short directories and the targets of links inline
//
// The bytes depend only on the files, their order and the UUID. Nothing is compressed. The format is
// described in fs/erofs/erofs_fs.h of Linux.
//
// The writer of github.com/erofs/go-erofs v0.3.1 can't replace this package, because it has no hard
// links. It gives each name its own inode and its own data: a file of 1 MiB with 100 names became a
// file system of 100 MiB, against 1 MiB here. Images such as busybox consist mostly of hard links.
// Its output is reproducible, so try it again when a release has them. The tests use its reader.
package erofs

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
)

const (
	blockBits  = 12
	blockSize  = 1 << blockBits
	slotBits   = 5 // inodes are addressed in slots of 32 bytes
	inodeSize  = 64
	direntSize = 12
	maxXattrs  = 2048
)

// Types of files in Inode.Mode, as in stat(2).
const (
	TypeMask    = 0o170000
	TypeFifo    = 0o010000
	TypeDir     = 0o040000
	TypeRegular = 0o100000
	TypeLink    = 0o120000
)

// Inode is a file, a directory or a symbolic link. An inode with several names is one file with
// hard links.
type Inode struct {
	Mode     uint32 // includes the type bits
	UID, GID uint32
	MtimeSec int64
	MtimeNs  uint32
	Target   string            // of a symbolic link
	Xattrs   map[string]string // such as security.capability
	Entries  map[string]*Inode // of a directory
	Data     *Extent           // of a regular file; nil if it is empty

	nid          uint64
	links        uint32
	parent       *Inode // of a directory
	subdirs      int
	packedXattrs []byte
	size         uint64
	tail         uint64 // trailing bytes that are stored inline, with the inode
	block        uint32 // first block of the other bytes
	placed       bool
}

// IsDir reports whether the inode is a directory.
func (i *Inode) IsDir() bool { return i.Mode&TypeMask == TypeDir }

// Extent is the location of a file's data.
type Extent struct {
	block uint32
	size  uint64
	live  bool
}

// File is the destination of a file system.
type File interface {
	io.ReaderAt
	io.WriterAt
	Truncate(size int64) error
}

// Writer writes one file system.
type Writer struct {
	f         File
	nextBlock uint32
	extents   []*Extent
	buf       []byte
}

// ErrTooLarge is returned for a file system of more than 16 TiB.
var ErrTooLarge = errors.New("a file system has at most 16 TiB")

// NewWriter returns a Writer to an empty file.
func NewWriter(f File) *Writer { return &Writer{f: f, nextBlock: 1, buf: make([]byte, 1<<20)} }

// Write stores the data of a file.
func (w *Writer) Write(r io.Reader) (*Extent, error) {
	e := &Extent{block: w.nextBlock}
	for {
		n, err := io.ReadFull(r, w.buf)
		if n > 0 {
			if _, werr := w.f.WriteAt(w.buf[:n], int64(e.block)<<blockBits+int64(e.size)); werr != nil {
				return nil, fmt.Errorf("write file content to the disk image: %w", werr)
			}
			e.size += uint64(n)
		}
		if err == io.EOF || err == io.ErrUnexpectedEOF {
			break
		}
		if err != nil {
			return nil, err
		}
	}

	if e.size == 0 {
		return nil, nil
	}
	blocks := blocksFor(e.size)
	if uint64(w.nextBlock)+blocks > 1<<32-1 {
		return nil, ErrTooLarge
	}
	w.nextBlock += uint32(blocks)
	w.extents = append(w.extents, e)
	return e, nil
}

// Finish writes the directory tree. Data of files that are not in it is removed.
func (w *Writer) Finish(root *Inode, uuid [16]byte) error {
	var all []*Inode
	if err := w.collectInodes(root, &all); err != nil {
		return err
	}
	if err := w.compactExtents(); err != nil {
		return fmt.Errorf("compact the disk image: %w", err)
	}

	at := uint64(2) << slotBits // 0 is not a valid inode number, and tools expect a gap before the first
	for _, i := range all {
		at = i.assignNid(at)
	}
	for _, i := range all {
		if whole := i.size - i.tail; i.Data == nil && whole > 0 {
			i.block = w.nextBlock
			w.nextBlock += uint32(blocksFor(whole))
		}
	}
	meta := w.nextBlock
	total := uint64(meta) + blocksFor(at)
	if total > 1<<32-1 {
		return ErrTooLarge
	}

	out := &writeBuffer{f: w.f, at: int64(meta) << blockBits}
	for _, i := range all {
		if err := w.writeInode(out, int64(meta)<<blockBits, i); err != nil {
			return fmt.Errorf("write the inodes: %w", err)
		}
	}
	if err := out.flush(); err != nil {
		return fmt.Errorf("write the inodes: %w", err)
	}
	if _, err := w.f.WriteAt(encodeSuperblock(root, len(all), uint32(total), meta, uuid), 1024); err != nil {
		return fmt.Errorf("write the superblock: %w", err)
	}
	if err := w.f.Truncate(int64(total) << blockBits); err != nil {
		return fmt.Errorf("set the size of the disk image: %w", err)
	}
	return nil
}

// collectInodes appends each inode of a tree once, directories before their entries, and computes
// link counts and sizes.
func (w *Writer) collectInodes(root *Inode, all *[]*Inode) error {
	root.parent = root
	list := []*Inode{root}
	for len(list) > 0 {
		i := list[len(list)-1]
		list = list[:len(list)-1]
		i.links++
		if i.placed {
			continue
		}
		i.placed = true
		*all = append(*all, i)
		if err := i.computeSizes(); err != nil {
			return err
		}

		for _, name := range slices.Backward(slices.Sorted(maps.Keys(i.Entries))) {
			child := i.Entries[name]
			if child.IsDir() {
				i.subdirs++
				child.parent = i
			}
			list = append(list, child)
		}
	}
	return nil
}

func (i *Inode) computeSizes() (err error) {
	i.packedXattrs, err = packXattrs(i.Xattrs)
	if err != nil {
		return err
	}

	room := uint64(blockSize - inodeSize - len(i.packedXattrs))
	switch i.Mode & TypeMask {
	case TypeDir:
		i.size = i.directorySize()
		i.tail = i.size % blockSize
		if i.tail > room {
			i.tail = 0
		}
	case TypeLink:
		i.size = uint64(len(i.Target))
		if i.size <= room {
			i.tail = i.size
		}
	case TypeRegular:
		if i.Data != nil {
			i.size = i.Data.size
			i.Data.live = true
		}
	}
	return nil
}

// assignNid places an inode at or after an offset, and returns its end. An inode and its inline data
// must not cross a block boundary.
func (i *Inode) assignNid(at uint64) uint64 {
	size := inodeSize + uint64(len(i.packedXattrs)) + i.tail
	at = (at + 1<<slotBits - 1) >> slotBits << slotBits
	if at>>blockBits != (at+size-1)>>blockBits {
		at = blocksFor(at) << blockBits
	}
	i.nid = at >> slotBits
	return at + size
}

// compactExtents closes the gaps left by files that are not in the tree.
func (w *Writer) compactExtents() error {
	next := uint32(1)
	for _, e := range w.extents {
		if !e.live {
			continue
		}
		blocks := uint32(blocksFor(e.size))
		if e.block != next {
			if err := w.moveData(int64(next)<<blockBits, int64(e.block)<<blockBits, int64(e.size)); err != nil {
				return err
			}
			e.block = next
		}
		next += blocks
	}

	if next != w.nextBlock { // later writes assume that the rest is zero
		if err := w.f.Truncate(int64(next) << blockBits); err != nil {
			return err
		}
	}
	w.nextBlock = next
	return nil
}

func (w *Writer) moveData(to, from, size int64) error {
	for done := int64(0); done < size; {
		piece := w.buf[:min(int64(len(w.buf)), size-done)]
		if _, err := w.f.ReadAt(piece, from+done); err != nil && err != io.EOF {
			return err
		}

		// Without padding, the last block would keep data of the file that was there before.
		isLast := done+int64(len(piece)) == size
		if rest := len(piece) % blockSize; isLast && rest != 0 {
			piece = append(piece[:len(piece):len(piece)], make([]byte, blockSize-rest)...)
		}
		if _, err := w.f.WriteAt(piece, to+done); err != nil {
			return err
		}
		done += int64(len(piece))
	}
	return nil
}

// writeInode writes an inode, with its directory entries or link target.
func (w *Writer) writeInode(out *writeBuffer, meta int64, i *Inode) error {
	const (
		extended = 1
		plain    = 0
		inline   = 2
	)
	layout := uint16(plain)
	data := i.block
	if i.tail > 0 {
		layout = inline
	}
	if i.Data != nil {
		data = i.Data.block
	}
	links := i.links
	if i.IsDir() {
		links = uint32(2 + i.subdirs)
	}

	var content []byte
	switch i.Mode & TypeMask {
	case TypeDir:
		content = i.encodeDirectory()
	case TypeLink:
		content = []byte(i.Target)
	}
	whole := uint64(len(content)) - min(i.tail, uint64(len(content)))
	if whole > 0 {
		if _, err := w.f.WriteAt(content[:whole], int64(i.block)<<blockBits); err != nil {
			return err
		}
	}

	// The fields are those of struct erofs_inode_extended.
	b := make([]byte, 0, inodeSize+len(i.packedXattrs)+int(i.tail))
	b = binary.LittleEndian.AppendUint16(b, extended|layout<<1)
	count := uint16(0)
	if len(i.packedXattrs) > 0 {
		count = uint16((len(i.packedXattrs)-12)/4 + 1)
	}
	b = binary.LittleEndian.AppendUint16(b, count)
	b = binary.LittleEndian.AppendUint16(b, uint16(i.Mode))
	b = binary.LittleEndian.AppendUint16(b, 0)
	b = binary.LittleEndian.AppendUint64(b, i.size)
	b = binary.LittleEndian.AppendUint32(b, data)
	b = binary.LittleEndian.AppendUint32(b, uint32(i.nid))
	b = binary.LittleEndian.AppendUint32(b, i.UID)
	b = binary.LittleEndian.AppendUint32(b, i.GID)
	b = binary.LittleEndian.AppendUint64(b, uint64(i.MtimeSec))
	b = binary.LittleEndian.AppendUint32(b, i.MtimeNs)
	b = binary.LittleEndian.AppendUint32(b, links)
	b = append(b, make([]byte, 16)...)
	b = append(b, i.packedXattrs...)
	b = append(b, content[whole:]...)
	return out.writeAt(meta+int64(i.nid)<<slotBits, b)
}

// blocksFor returns the number of blocks that hold size bytes.
func blocksFor(size uint64) uint64 { return (size + blockSize - 1) >> blockBits }
