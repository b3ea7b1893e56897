package bolt

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
)

// This file parses the format of bbolt, and checks every field. bbolt uses the byte order of the
// machine, so a file with the other order has a wrong magic number.
//
//	page    id 8 | flags 2 | count 2 | overflow 4 | elements | keys and values
//	leaf    flags 4 | pos 4 | key size 4 | value size 4     pos: from the element
//	branch  pos 4 | key size 4 | page 8                     to its key
//	bucket  root page 8 | sequence 8 | when root is 0: a leaf page   (a leaf's value)
//	meta    magic 4 | version 4 | page size 4 | flags 4 | root bucket 16 |
//	        free list 8 | high-water mark 8 | transaction 8 | FNV-1a of these 8
const (
	headerLen = 16
	leafLen   = 16
	branchLen = 16
	bucketLen = 16
	metaLen   = 64

	branchFlag = 0x01
	leafFlag   = 0x02
	bucketFlag = 0x01

	magic        = 0xED0CDAED
	boltVersion  = 2
	noFreelist   = ^uint64(0)
	minPageSize  = 1 << 10
	maxPageSize  = 1 << 16
	firstPage    = 2 // behind the two meta pages
	maxDepth     = 64
	metaPageSpan = headerLen + metaLen
)

var native = binary.NativeEndian

// meta is the content of one of the two meta pages.
type meta struct{ pageSize, root, pages, tx uint64 }

// file is a bbolt file that is being read.
type file struct {
	r io.ReaderAt
	meta
	// seen[p] is true once page p was referenced. A second reference means damage.
	seen []bool
}

// openFile reads the meta pages.
func openFile(r io.ReaderAt, size int64) (*file, error) {
	if size == 0 {
		return nil, corruptionError("the file is empty")
	}
	first, err := readMeta(r, 0)
	if err != nil {
		return nil, err
	}
	second, err := readMeta(r, int64(first.pageSize))
	if err != nil {
		return nil, err
	}

	newest := first
	if second.tx > first.tx {
		newest = second
	}
	isSuccessive := min(first.tx, second.tx)+1 == newest.tx
	alternates := first.tx%2 == 0 && second.tx%2 == 1 // bbolt writes transaction n to page n%2
	if first.pageSize != second.pageSize || !alternates || !isSuccessive {
		return nil, corruptionError("the two meta pages are not of successive transactions (%d and %d)", first.tx, second.tx)
	}
	if limit := uint64(size) / newest.pageSize; newest.pages > limit {
		return nil, corruptionError("the file is truncated: it should have %d pages of %d bytes, but has %d",
			newest.pages, newest.pageSize, limit)
	}
	return &file{r: r, meta: newest, seen: make([]bool, newest.pages)}, nil
}

func readMeta(r io.ReaderAt, offset int64) (meta, error) {
	var page [metaPageSpan]byte
	if err := readFull(r, page[:], offset); err != nil {
		return meta{}, err
	}
	b := page[headerLen:]
	sum := fnv.New64a()
	sum.Write(b[:metaLen-8])
	m := meta{
		pageSize: uint64(native.Uint32(b[8:])),
		root:     native.Uint64(b[16:]),
		pages:    native.Uint64(b[40:]),
		tx:       native.Uint64(b[48:]),
	}

	switch {
	case native.Uint32(b) != magic:
		return m, corruptionError("no meta page at byte %d: this is not a database of blixard, or its first pages are lost", offset)
	case native.Uint64(b[metaLen-8:]) != sum.Sum64():
		return m, corruptionError("the meta page at byte %d does not match its checksum", offset)
	case native.Uint32(b[4:]) != boltVersion:
		return m, corruptionError("the meta page at byte %d has version %d", offset, native.Uint32(b[4:]))
	case m.pageSize < minPageSize || m.pageSize > maxPageSize || m.pageSize&(m.pageSize-1) != 0:
		return m, corruptionError("the meta page at byte %d has an invalid page size of %d bytes", offset, m.pageSize)
	case m.tx > 1 && native.Uint64(b[32:]) != noFreelist:
		// The first two transactions are bbolt's own, and do store one.
		return m, corruptionError("the meta page at byte %d has a free list, which blixard does not use", offset)
	}
	return m, nil
}

// readFull fills b from the file of bbolt. The end of the file is ErrCorrupt, and an I/O error is not.
func readFull(r io.ReaderAt, b []byte, offset int64) error {
	n, err := r.ReadAt(b, offset)
	if n == len(b) {
		return nil
	}
	if errors.Is(err, io.EOF) {
		return corruptionError("the file is truncated: it ends before byte %d", offset+int64(n))
	}
	return fmt.Errorf("read %d bytes at byte %d: %w", len(b), offset, err)
}

// claimPages marks the pages [id, id+n) as used, and fails if one already is.
func (f *file) claimPages(id, n uint64) error {
	if id < firstPage || id >= f.pages || n > f.pages-id {
		return corruptionError("page %d (and %d more) is outside of the %d pages", id, n-1, f.pages)
	}
	for p := id; p < id+n; p++ {
		if f.seen[p] {
			return corruptionError("page %d is used twice", p)
		}
		f.seen[p] = true
	}
	return nil
}

// readNode reads page id with its overflow pages.
func (f *file) readNode(id uint64) (*node, error) {
	if err := f.claimPages(id, 1); err != nil {
		return nil, err
	}
	b := make([]byte, f.pageSize)
	offset := int64(id * f.pageSize)
	if err := readFull(f.r, b, offset); err != nil {
		return nil, err
	}
	if got := native.Uint64(b); got != id {
		return nil, corruptionError("page %d has the number %d", id, got)
	}

	if more := uint64(native.Uint32(b[12:])); more > 0 {
		if err := f.claimPages(id+1, more); err != nil {
			return nil, err
		}
		b = make([]byte, (1+more)*f.pageSize)
		if err := readFull(f.r, b, offset); err != nil {
			return nil, err
		}
	}

	n, err := parseNode(b)
	if err != nil {
		return nil, fmt.Errorf("page %d: %w", id, err)
	}
	if want := (uint64(n.used) + f.pageSize - 1) / f.pageSize * f.pageSize; want != uint64(len(b)) {
		return nil, corruptionError("page %d has %d bytes, but its content needs %d", id, len(b), n.used)
	}
	return n, nil
}

// element is a key with its value in a leaf, or with its page in a branch.
type element struct {
	bucket     bool
	key, value []byte
	page       uint64
}

type node struct {
	leaf     bool
	used     int // bytes, from the beginning of the page
	elements []element
}

// parseNode reads a page exactly as bbolt packs it: the elements, then key and
// value of each, in order, without a gap.
func parseNode(b []byte) (*node, error) {
	flags := native.Uint16(b[8:])
	count := int(native.Uint16(b[10:]))
	n := &node{leaf: flags == leafFlag, used: headerLen + count*leafLen}
	if flags != leafFlag && flags != branchFlag {
		return nil, corruptionError("the page is neither a leaf nor a branch (%#x)", flags)
	}
	if !n.leaf && count == 0 {
		return nil, corruptionError("the branch has no children")
	}
	if n.used > len(b) {
		return nil, corruptionError("the %d elements do not fit", count)
	}

	n.elements = make([]element, count)
	for i := range n.elements {
		at := headerLen + i*leafLen
		raw := b[at : at+leafLen]
		var e element
		var pos, keyLen, valueLen uint32
		if n.leaf {
			kind := native.Uint32(raw)
			if kind > bucketFlag {
				return nil, corruptionError("element %d has the kind %d", i, kind)
			}
			e.bucket = kind == bucketFlag
			pos = native.Uint32(raw[4:])
			keyLen = native.Uint32(raw[8:])
			valueLen = native.Uint32(raw[12:])
		} else {
			pos = native.Uint32(raw)
			keyLen = native.Uint32(raw[4:])
			e.page = native.Uint64(raw[8:])
		}

		followsPrevious := at+int(pos) == n.used
		fits := uint64(keyLen)+uint64(valueLen) <= uint64(len(b)-n.used)
		if !followsPrevious || keyLen == 0 || !fits {
			return nil, corruptionError("element %d is at the wrong position", i)
		}
		value := n.used + int(keyLen)
		end := value + int(valueLen)
		e.key = b[n.used:value:value]
		e.value = b[value:end:end]
		n.used = end
		if i > 0 && bytes.Compare(n.elements[i-1].key, e.key) >= 0 {
			return nil, corruptionError("element %d is out of order", i)
		}
		n.elements[i] = e
	}
	return n, nil
}

// walkBucket calls each for the elements of a bucket, in the order of their keys. value is the header
// of the bucket.
func (f *file) walkBucket(value []byte, each func(element) error) error {
	if len(value) < bucketLen {
		return corruptionError("a bucket's header has %d bytes", len(value))
	}
	root := native.Uint64(value)
	sequence := native.Uint64(value[8:])
	if sequence != 0 {
		return corruptionError("a bucket has sequence %d, which blixard does not use", sequence)
	}
	if root != 0 {
		if len(value) != bucketLen {
			return corruptionError("a bucket's header has %d bytes", len(value))
		}
		return f.walkTree(root, each)
	}

	// A small bucket is a page of its own inside the value.
	inner := value[bucketLen:]
	if len(inner) < headerLen || native.Uint64(inner) != 0 || native.Uint32(inner[12:]) != 0 {
		return corruptionError("a small bucket has no page")
	}
	n, err := parseNode(inner)
	if err != nil {
		return fmt.Errorf("small bucket: %w", err)
	}
	if !n.leaf || n.used != len(inner) {
		return corruptionError("a small bucket has %d bytes, but its content needs %d", len(inner), n.used)
	}
	for _, e := range n.elements {
		if err := each(e); err != nil {
			return err
		}
	}
	return nil
}

// walkTree calls each for every element of the tree under page root.
func (f *file) walkTree(root uint64, each func(element) error) error {
	var last []byte
	var down func(id uint64, first []byte, depth int) error
	down = func(id uint64, first []byte, depth int) error {
		if depth > maxDepth {
			return corruptionError("page %d is more than %d pages deep", id, maxDepth)
		}
		n, err := f.readNode(id)
		if err != nil {
			return err
		}
		// bbolt finds a page in its parent by its first key, so they are equal.
		// Only a root may be empty.
		if first != nil && (len(n.elements) == 0 || !bytes.Equal(first, n.elements[0].key)) {
			return corruptionError("page %d does not begin with the key in its parent", id)
		}

		for _, e := range n.elements {
			if !n.leaf {
				if err := down(e.page, e.key, depth+1); err != nil {
					return err
				}
				continue
			}
			if last != nil && bytes.Compare(last, e.key) >= 0 {
				return corruptionError("page %d is out of order", id)
			}
			last = e.key
			if err := each(e); err != nil {
				return fmt.Errorf("page %d: %w", id, err)
			}
		}
		return nil
	}
	return down(root, nil, 0)
}
