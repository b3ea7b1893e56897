// Package erofs writes EROFS file systems: the read-only root of a VM with a container image.
//
// A file system is written in one pass. Data of files comes first, as it arrives, and what
// describes the files follows:
//
//	block 0    superblock
//	block 1..  data of files, each from the beginning of a block
//	           long directories
//	           inodes, with short directories and the targets of links in them
//
// The bytes depend on the files, their order and the UUID, and on nothing else. Nothing is
// compressed. The format is described in fs/erofs/erofs_fs.h of Linux.
package erofs

import (
	"encoding/binary"
	"errors"
	"io"
	"maps"
	"slices"
)

const (
	blockBits  = 12
	blockSize  = 1 << blockBits
	slotBits   = 5 // the addresses of inodes count in 32 bytes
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
	Mode     uint32 // with its type
	UID, GID uint32
	MtimeSec int64
	MtimeNs  uint32
	Target   string            // of a symbolic link
	Xattrs   map[string]string // such as security.capability
	Entries  map[string]*Inode // of a directory
	Data     *Extent           // of a regular file; nil: it is empty

	nid      uint64
	links    uint32
	parent   *Inode // of a directory
	children int    // directories in it
	packed   []byte // xattrs
	size     uint64
	tail     uint64 // bytes at the end that are stored with the inode
	block    uint32 // of what is not
	placed   bool
}

// IsDir reports whether the inode is a directory.
func (i *Inode) IsDir() bool { return i.Mode&TypeMask == TypeDir }

// Extent is where the data of a file is.
type Extent struct {
	block uint32
	size  uint64
	live  bool
}

// File is what a file system is written to.
type File interface {
	io.ReaderAt
	io.WriterAt
	Truncate(size int64) error
}

// Writer writes one file system.
type Writer struct {
	f       File
	next    uint32 // block
	extents []*Extent
	buf     []byte
}

// ErrTooLarge is a file system of more than 16 TiB.
var ErrTooLarge = errors.New("a file system has at most 16 TiB")

// NewWriter returns a Writer to an empty file.
func NewWriter(f File) *Writer { return &Writer{f: f, next: 1, buf: make([]byte, 1<<20)} }

// Write stores the data of a file.
func (w *Writer) Write(r io.Reader) (*Extent, error) {
	e := &Extent{block: w.next}
	for {
		n, err := io.ReadFull(r, w.buf)
		if n > 0 {
			if _, werr := w.f.WriteAt(w.buf[:n], int64(e.block)<<blockBits+int64(e.size)); werr != nil {
				return nil, werr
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
	blocks := (e.size + blockSize - 1) >> blockBits
	if uint64(w.next)+blocks > 1<<32-1 {
		return nil, ErrTooLarge
	}
	w.next += uint32(blocks)
	w.extents = append(w.extents, e)
	return e, nil
}

// Finish writes the directory tree. Data of files that are not in it is removed.
func (w *Writer) Finish(root *Inode, uuid [16]byte) error {
	var all []*Inode
	if err := w.collect(root, &all); err != nil {
		return err
	}
	if err := w.compact(); err != nil {
		return err
	}
	at := uint64(2) << slotBits // number 0 is no inode, and tools expect some space before the first
	for _, i := range all {
		at = i.place(at)
	}
	for _, i := range all {
		if whole := i.size - i.tail; i.Data == nil && whole > 0 {
			i.block = w.next
			w.next += uint32((whole + blockSize - 1) >> blockBits)
		}
	}
	meta := w.next
	total := uint64(meta) + (at+blockSize-1)>>blockBits
	if total > 1<<32-1 {
		return ErrTooLarge
	}
	out := &buffered{f: w.f, at: int64(meta) << blockBits}
	for _, i := range all {
		if err := w.put(out, int64(meta)<<blockBits, i); err != nil {
			return err
		}
	}
	if err := out.flush(); err != nil {
		return err
	}
	if _, err := w.f.WriteAt(superblock(root, len(all), uint32(total), meta, uuid), 1024); err != nil {
		return err
	}
	return w.f.Truncate(int64(total) << blockBits)
}

// collect lists the inodes of a tree once each, a directory before what is in it.
func (w *Writer) collect(root *Inode, all *[]*Inode) error {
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
		if err := i.measure(); err != nil {
			return err
		}
		for _, name := range slices.Backward(slices.Sorted(maps.Keys(i.Entries))) {
			child := i.Entries[name]
			if child.IsDir() {
				i.children++
				child.parent = i
			}
			list = append(list, child)
		}
	}
	return nil
}

// measure computes the sizes of an inode.
func (i *Inode) measure() (err error) {
	if i.packed, err = packXattrs(i.Xattrs); err != nil {
		return err
	}
	room := uint64(blockSize - inodeSize - len(i.packed))
	switch i.Mode & TypeMask {
	case TypeDir:
		i.size = i.directorySize()
		if i.tail = i.size % blockSize; i.tail > room {
			i.tail = 0
		}
	case TypeLink:
		if i.size = uint64(len(i.Target)); i.size <= room {
			i.tail = i.size
		}
	case TypeRegular:
		if i.Data != nil {
			i.size, i.Data.live = i.Data.size, true
		}
	}
	return nil
}

// place gives an inode its number, at an offset or soon after, and returns the end. The data
// stored with an inode are in one block with it.
func (i *Inode) place(at uint64) uint64 {
	size := inodeSize + uint64(len(i.packed)) + i.tail
	at = (at + 1<<slotBits - 1) >> slotBits << slotBits
	if at>>blockBits != (at+size-1)>>blockBits {
		at = (at + blockSize - 1) >> blockBits << blockBits
	}
	i.nid = at >> slotBits
	return at + size
}

// compact moves data over that of files which are not in the tree.
func (w *Writer) compact() error {
	next := uint32(1)
	for _, e := range w.extents {
		if !e.live {
			continue
		}
		blocks := uint32((e.size + blockSize - 1) >> blockBits)
		if e.block != next {
			if err := w.move(int64(next)<<blockBits, int64(e.block)<<blockBits, int64(e.size)); err != nil {
				return err
			}
			e.block = next
		}
		next += blocks
	}
	if next != w.next { // what follows is written over zeros
		if err := w.f.Truncate(int64(next) << blockBits); err != nil {
			return err
		}
	}
	w.next = next
	return nil
}

func (w *Writer) move(to, from, size int64) error {
	for done := int64(0); done < size; {
		piece := w.buf[:min(int64(len(w.buf)), size-done)]
		if _, err := w.f.ReadAt(piece, from+done); err != nil && err != io.EOF {
			return err
		}
		if rest := len(piece) % blockSize; rest != 0 && done+int64(len(piece)) == size { // over other data
			piece = append(piece[:len(piece):len(piece)], make([]byte, blockSize-rest)...)
		}
		if _, err := w.f.WriteAt(piece, to+done); err != nil {
			return err
		}
		done += int64(len(piece))
	}
	return nil
}

// put writes an inode, and what it has of its own.
func (w *Writer) put(out *buffered, meta int64, i *Inode) error {
	const (
		extended = 1
		plain    = 0
		inline   = 2
	)
	layout, data := uint16(plain), i.block
	if i.tail > 0 {
		layout = inline
	}
	if i.Data != nil {
		data = i.Data.block
	}
	links := i.links
	if i.IsDir() {
		links = uint32(2 + i.children)
	}
	var own []byte
	switch i.Mode & TypeMask {
	case TypeDir:
		own = i.directory()
	case TypeLink:
		own = []byte(i.Target)
	}
	whole := uint64(len(own)) - min(i.tail, uint64(len(own)))
	if whole > 0 {
		if _, err := w.f.WriteAt(own[:whole], int64(i.block)<<blockBits); err != nil {
			return err
		}
	}
	b := make([]byte, 0, inodeSize+len(i.packed)+int(i.tail))
	b = binary.LittleEndian.AppendUint16(b, extended|layout<<1)
	count := uint16(0)
	if len(i.packed) > 0 {
		count = uint16((len(i.packed)-12)/4 + 1)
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
	b = append(b, i.packed...)
	b = append(b, own[whole:]...)
	return out.write(meta+int64(i.nid)<<slotBits, b)
}
