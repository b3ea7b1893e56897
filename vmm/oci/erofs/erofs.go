// Package erofs writes EROFS file systems, such as the read-only root of a VM with a container image.
//
// A file system is written in one pass, unless removed files leave gaps to close. File data comes first,
// as it arrives, and the metadata follows:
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
	maxBlocks  = 1<<32 - 1
	slotSize   = 32 // inodes are addressed in slots
	inodeSize  = 64
	direntSize = 12
	maxXattrs  = 2048 // bytes of the packed attributes of one inode

	superblockOffset = 1024
	firstDataBlock   = 1
	bufferSize       = 1 << 20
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

	nid          uint64 // the number of the inode's slot in the metadata
	links        uint32
	parent       *Inode // of a directory
	subdirs      int
	packedXattrs []byte
	size         uint64
	tail         uint64 // trailing bytes that are stored inline, with the inode
	block        uint32 // first block of the other bytes
	collected    bool
}

// IsDir reports whether the inode is a directory.
func (i *Inode) IsDir() bool { return i.Mode&TypeMask == TypeDir }

// Extent is the location of a file's data.
type Extent struct {
	block uint32
	size  uint64
	live  bool // the file is in the final tree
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
func NewWriter(f File) *Writer {
	return &Writer{f: f, nextBlock: firstDataBlock, buf: make([]byte, bufferSize)}
}

// Write stores the data of a file. The result is nil for an empty file.
func (w *Writer) Write(r io.Reader) (*Extent, error) {
	size, err := w.copyData(blockOffset(w.nextBlock), r)
	if err != nil {
		return nil, err
	}
	if size == 0 {
		return nil, nil
	}

	blocks := blocksFor(size)
	if uint64(w.nextBlock)+blocks > maxBlocks {
		return nil, ErrTooLarge
	}

	extent := &Extent{block: w.nextBlock, size: size}
	w.nextBlock += uint32(blocks)
	w.extents = append(w.extents, extent)
	return extent, nil
}

// copyData writes all of r at an offset, and returns the number of bytes.
func (w *Writer) copyData(offset int64, r io.Reader) (uint64, error) {
	var size uint64
	for {
		n, readErr := io.ReadFull(r, w.buf)
		if n > 0 {
			if _, err := w.f.WriteAt(w.buf[:n], offset+int64(size)); err != nil {
				return 0, fmt.Errorf("write file content to the disk image: %w", err)
			}
			size += uint64(n)
		}

		if readErr == io.EOF || readErr == io.ErrUnexpectedEOF {
			return size, nil
		}
		if readErr != nil {
			return 0, readErr
		}
	}
}

// Finish writes the directory tree. Data of files that are not in it is removed.
func (w *Writer) Finish(root *Inode, uuid [16]byte) error {
	inodes, err := collectInodes(root)
	if err != nil {
		return err
	}
	if err := w.compactExtents(); err != nil {
		return fmt.Errorf("compact the disk image: %w", err)
	}

	// The metadata follows the last block of content.
	metaBytes := assignNids(inodes)
	w.assignBlocks(inodes)
	metaBlock := w.nextBlock
	totalBlocks := uint64(metaBlock) + blocksFor(metaBytes)
	if totalBlocks > maxBlocks {
		return ErrTooLarge
	}

	if err := w.writeInodes(inodes, blockOffset(metaBlock)); err != nil {
		return fmt.Errorf("write the inodes: %w", err)
	}
	superblock := encodeSuperblock(root, len(inodes), uint32(totalBlocks), metaBlock, uuid)
	if _, err := w.f.WriteAt(superblock, superblockOffset); err != nil {
		return fmt.Errorf("write the superblock: %w", err)
	}
	if err := w.f.Truncate(blockOffset(uint32(totalBlocks))); err != nil {
		return fmt.Errorf("set the size of the disk image: %w", err)
	}
	return nil
}

// collectInodes returns each inode of a tree once, directories before their entries, and computes
// link counts and sizes.
func collectInodes(root *Inode) ([]*Inode, error) {
	root.parent = root

	var inodes []*Inode
	stack := []*Inode{root}
	for len(stack) > 0 {
		inode := stack[len(stack)-1]
		stack = stack[:len(stack)-1]

		inode.links++
		if inode.collected { // this is a further hard link
			continue
		}
		inode.collected = true
		inodes = append(inodes, inode)
		if err := inode.computeSizes(); err != nil {
			return nil, err
		}

		// The entries are pushed in reverse, so that they are visited in the order of their names.
		names := slices.Sorted(maps.Keys(inode.Entries))
		for _, name := range slices.Backward(names) {
			child := inode.Entries[name]
			if child.IsDir() {
				inode.subdirs++
				child.parent = inode
			}
			stack = append(stack, child)
		}
	}
	return inodes, nil
}

// computeSizes sets the size of an inode, and how much of it is inline. It also marks the data of a file as live.
func (i *Inode) computeSizes() (err error) {
	i.packedXattrs, err = packXattrs(i.Xattrs)
	if err != nil {
		return err
	}

	room := uint64(blockSize - inodeSize - len(i.packedXattrs)) // for inline data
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

// assignNids places the inodes one after the other, and returns the size of the metadata in bytes.
func assignNids(inodes []*Inode) uint64 {
	at := uint64(2 * slotSize) // 0 is not a valid inode number, and tools expect a gap before the first
	for _, inode := range inodes {
		size := inodeSize + uint64(len(inode.packedXattrs)) + inode.tail
		at = roundUp(at, slotSize)

		// An inode and its inline data must not cross a block boundary.
		if at%blockSize+size > blockSize {
			at = roundUp(at, blockSize)
		}

		inode.nid = at / slotSize
		at += size
	}
	return at
}

// assignBlocks reserves blocks for the parts of directories and link targets that are not inline.
func (w *Writer) assignBlocks(inodes []*Inode) {
	for _, inode := range inodes {
		bytesInBlocks := inode.size - inode.tail
		if inode.Data == nil && bytesInBlocks > 0 {
			inode.block = w.nextBlock
			w.nextBlock += uint32(blocksFor(bytesInBlocks))
		}
	}
}

// compactExtents closes the gaps left by files that are not in the tree.
func (w *Writer) compactExtents() error {
	next := uint32(firstDataBlock)
	for _, extent := range w.extents {
		if !extent.live {
			continue
		}
		if extent.block != next {
			if err := w.moveData(blockOffset(next), blockOffset(extent.block), int64(extent.size)); err != nil {
				return err
			}
			extent.block = next
		}
		next += uint32(blocksFor(extent.size))
	}

	if next != w.nextBlock { // later writes assume that the rest is zero
		if err := w.f.Truncate(blockOffset(next)); err != nil {
			return err
		}
	}
	w.nextBlock = next
	return nil
}

// moveData copies size bytes to a lower offset, and pads them to whole blocks.
func (w *Writer) moveData(to, from, size int64) error {
	for done := int64(0); done < size; {
		piece := w.buf[:min(int64(len(w.buf)), size-done)]
		if _, err := w.f.ReadAt(piece, from+done); err != nil && err != io.EOF {
			return err
		}

		// Without padding, the last block would keep data of the file that was there before.
		isLast := done+int64(len(piece)) == size
		if isLast {
			piece = padTo(slices.Clip(piece), blockSize)
		}
		if _, err := w.f.WriteAt(piece, to+done); err != nil {
			return err
		}
		done += int64(len(piece))
	}
	return nil
}

// writeInodes writes the metadata, which starts at metaOffset, and the blocks of directories and link targets.
func (w *Writer) writeInodes(inodes []*Inode, metaOffset int64) error {
	out := &writeBuffer{f: w.f, at: metaOffset}
	for _, inode := range inodes {
		content := inode.content()
		inlineFrom := len(content) - int(inode.tail)
		if inlineFrom > 0 {
			if _, err := w.f.WriteAt(content[:inlineFrom], blockOffset(inode.block)); err != nil {
				return err
			}
		}

		encoded := inode.encode(content[inlineFrom:])
		if err := out.writeAt(metaOffset+int64(inode.nid)*slotSize, encoded); err != nil {
			return err
		}
	}
	return out.flush()
}

// content returns the entries of a directory or the target of a link, and otherwise nil.
func (i *Inode) content() []byte {
	switch i.Mode & TypeMask {
	case TypeDir:
		return i.encodeDirectory()
	case TypeLink:
		return []byte(i.Target)
	}
	return nil
}

// encode returns a struct erofs_inode_extended, followed by the extended attributes and the inline data.
func (i *Inode) encode(inline []byte) []byte {
	const (
		formatExtended = 1
		formatInline   = 2 << 1 // EROFS_INODE_FLAT_INLINE, in the bits for the layout
		reservedBytes  = 16
	)

	format := uint16(formatExtended)
	if i.tail > 0 {
		format |= formatInline
	}

	// The header of the attributes counts as 1, and so do each 4 bytes after it.
	var xattrCount uint16
	if len(i.packedXattrs) > 0 {
		xattrCount = uint16(1 + (len(i.packedXattrs)-xattrHeaderSize)/xattrAlignment)
	}

	firstBlock := i.block
	if i.Data != nil {
		firstBlock = i.Data.block
	}

	links := i.links
	if i.IsDir() {
		links = uint32(2 + i.subdirs) // its name, its ".", and the ".." of each subdirectory
	}

	le := binary.LittleEndian
	b := make([]byte, 0, inodeSize+len(i.packedXattrs)+len(inline))
	b = le.AppendUint16(b, format)
	b = le.AppendUint16(b, xattrCount)
	b = le.AppendUint16(b, uint16(i.Mode))
	b = le.AppendUint16(b, 0) // reserved
	b = le.AppendUint64(b, i.size)
	b = le.AppendUint32(b, firstBlock)
	b = le.AppendUint32(b, uint32(i.nid))
	b = le.AppendUint32(b, i.UID)
	b = le.AppendUint32(b, i.GID)
	b = le.AppendUint64(b, uint64(i.MtimeSec))
	b = le.AppendUint32(b, i.MtimeNs)
	b = le.AppendUint32(b, links)
	b = append(b, make([]byte, reservedBytes)...)
	b = append(b, i.packedXattrs...)
	return append(b, inline...)
}

// blocksFor returns the number of blocks that hold size bytes.
func blocksFor(size uint64) uint64 { return (size + blockSize - 1) / blockSize }

// blockOffset returns the position of a block in the file, in bytes.
func blockOffset(block uint32) int64 { return int64(block) * blockSize }

// roundUp returns the least multiple of unit that is at least n.
func roundUp(n, unit uint64) uint64 { return (n + unit - 1) / unit * unit }

// padTo appends zeros until the length is a multiple of unit.
func padTo(b []byte, unit uint64) []byte {
	length := uint64(len(b))
	return append(b, make([]byte, roundUp(length, unit)-length)...)
}
