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

// The offsets of the fields above. The first field of each part is at 0.
const (
	pageFlagsAt    = 8
	pageCountAt    = 10
	pageOverflowAt = 12

	leafPosAt       = 4
	leafKeySizeAt   = 8
	leafValueSizeAt = 12

	branchKeySizeAt = 4
	branchPageAt    = 8

	bucketSequenceAt = 8

	metaVersionAt  = 4
	metaPageSizeAt = 8
	metaRootAt     = 16
	metaFreelistAt = 32
	metaPagesAt    = 40
	metaTxAt       = 48
	metaChecksumAt = 56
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

	fields := page[headerLen:]
	sum := fnv.New64a()
	sum.Write(fields[:metaChecksumAt])
	m := meta{
		pageSize: uint64(native.Uint32(fields[metaPageSizeAt:])),
		root:     native.Uint64(fields[metaRootAt:]),
		pages:    native.Uint64(fields[metaPagesAt:]),
		tx:       native.Uint64(fields[metaTxAt:]),
	}
	format := native.Uint32(fields[metaVersionAt:])
	hasFreelist := native.Uint64(fields[metaFreelistAt:]) != noFreelist

	switch {
	case native.Uint32(fields) != magic:
		return m, corruptionError("no meta page at byte %d: this is not a database of blixard, or its first pages are lost", offset)
	case native.Uint64(fields[metaChecksumAt:]) != sum.Sum64():
		return m, corruptionError("the meta page at byte %d does not match its checksum", offset)
	case format != boltVersion:
		return m, corruptionError("the meta page at byte %d has version %d", offset, format)
	case !isValidPageSize(m.pageSize):
		return m, corruptionError("the meta page at byte %d has an invalid page size of %d bytes", offset, m.pageSize)
	case hasFreelist && m.tx > 1: // the first two transactions are bbolt's own, and do store one
		return m, corruptionError("the meta page at byte %d has a free list, which blixard does not use", offset)
	}
	return m, nil
}

func isValidPageSize(size uint64) bool {
	isPowerOfTwo := size&(size-1) == 0
	return isPowerOfTwo && minPageSize <= size && size <= maxPageSize
}

// readFull fills b from a file. The end of the file is ErrCorrupt, and an I/O error is not.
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

	content := make([]byte, f.pageSize)
	offset := int64(id * f.pageSize)
	if err := readFull(f.r, content, offset); err != nil {
		return nil, err
	}
	if got := native.Uint64(content); got != id {
		return nil, corruptionError("page %d has the number %d", id, got)
	}

	// The header has the number of further pages, so a large node is read again in full.
	if overflow := uint64(native.Uint32(content[pageOverflowAt:])); overflow > 0 {
		if err := f.claimPages(id+1, overflow); err != nil {
			return nil, err
		}
		content = make([]byte, (1+overflow)*f.pageSize)
		if err := readFull(f.r, content, offset); err != nil {
			return nil, err
		}
	}

	parsed, err := parseNode(content)
	if err != nil {
		return nil, fmt.Errorf("page %d: %w", id, err)
	}
	neededPages := (uint64(parsed.used) + f.pageSize - 1) / f.pageSize
	if neededPages*f.pageSize != uint64(len(content)) {
		return nil, corruptionError("page %d has %d bytes, but its content needs %d", id, len(content), parsed.used)
	}
	return parsed, nil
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
func parseNode(page []byte) (*node, error) {
	flags := native.Uint16(page[pageFlagsAt:])
	if flags != leafFlag && flags != branchFlag {
		return nil, corruptionError("the page is neither a leaf nor a branch (%#x)", flags)
	}

	count := int(native.Uint16(page[pageCountAt:]))
	parsed := &node{leaf: flags == leafFlag, used: headerLen + count*leafLen}
	if !parsed.leaf && count == 0 {
		return nil, corruptionError("the branch has no children")
	}
	if parsed.used > len(page) {
		return nil, corruptionError("the %d elements do not fit", count)
	}

	parsed.elements = make([]element, count)
	for i := range count {
		e, err := parsed.parseElement(page, i)
		if err != nil {
			return nil, err
		}
		if i > 0 && bytes.Compare(parsed.elements[i-1].key, e.key) >= 0 {
			return nil, corruptionError("element %d is out of order", i)
		}
		parsed.elements[i] = e
		parsed.used += len(e.key) + len(e.value)
	}
	return parsed, nil
}

// parseElement reads element i of a page. Its key must begin at n.used.
func (n *node) parseElement(page []byte, i int) (element, error) {
	offset := headerLen + i*leafLen // the elements of leaves and branches have the same length
	raw := page[offset : offset+leafLen]

	var e element
	var pos, keyLen, valueLen uint32
	if n.leaf {
		kind := native.Uint32(raw)
		if kind > bucketFlag {
			return element{}, corruptionError("element %d has the kind %d", i, kind)
		}
		e.bucket = kind == bucketFlag
		pos = native.Uint32(raw[leafPosAt:])
		keyLen = native.Uint32(raw[leafKeySizeAt:])
		valueLen = native.Uint32(raw[leafValueSizeAt:])
	} else {
		pos = native.Uint32(raw)
		keyLen = native.Uint32(raw[branchKeySizeAt:])
		e.page = native.Uint64(raw[branchPageAt:])
	}

	followsPrevious := offset+int(pos) == n.used
	fits := uint64(keyLen)+uint64(valueLen) <= uint64(len(page)-n.used)
	if !followsPrevious || keyLen == 0 || !fits {
		return element{}, corruptionError("element %d is at the wrong position", i)
	}

	// The capacities are limited, so that an append can't overwrite the next element.
	keyEnd := n.used + int(keyLen)
	valueEnd := keyEnd + int(valueLen)
	e.key = page[n.used:keyEnd:keyEnd]
	e.value = page[keyEnd:valueEnd:valueEnd]
	return e, nil
}

// walkBucket calls each for the elements of a bucket, in the order of their keys.
func (f *file) walkBucket(header []byte, each func(element) error) error {
	if len(header) < bucketLen {
		return corruptionError("a bucket's header has %d bytes", len(header))
	}
	if sequence := native.Uint64(header[bucketSequenceAt:]); sequence != 0 {
		return corruptionError("a bucket has sequence %d, which blixard does not use", sequence)
	}

	root := native.Uint64(header)
	if root == 0 {
		return walkSmallBucket(header[bucketLen:], each)
	}
	if len(header) != bucketLen {
		return corruptionError("a bucket's header has %d bytes", len(header))
	}
	return f.walkTree(root, each)
}

// walkSmallBucket is walkBucket for a bucket whose only page follows its header. That page has no id and no overflow.
func walkSmallBucket(page []byte, each func(element) error) error {
	isInlinePage := len(page) >= headerLen && native.Uint64(page) == 0 && native.Uint32(page[pageOverflowAt:]) == 0
	if !isInlinePage {
		return corruptionError("a small bucket has no page")
	}

	parsed, err := parseNode(page)
	if err != nil {
		return fmt.Errorf("small bucket: %w", err)
	}
	if !parsed.leaf || parsed.used != len(page) {
		return corruptionError("a small bucket has %d bytes, but its content needs %d", len(page), parsed.used)
	}

	for _, e := range parsed.elements {
		if err := each(e); err != nil {
			return err
		}
	}
	return nil
}

// walkTree calls each for every element of the tree under page root.
func (f *file) walkTree(root uint64, each func(element) error) error {
	walk := treeWalk{file: f, each: each}
	return walk.visitPage(root, nil, 0)
}

// treeWalk is the state of one walkTree.
type treeWalk struct {
	file    *file
	each    func(element) error
	lastKey []byte // of the previous element of a leaf
}

// visitPage walks the tree under a page. parentKey is the key of the page in its parent, or nil for the root.
func (w *treeWalk) visitPage(id uint64, parentKey []byte, depth int) error {
	if depth > maxDepth {
		return corruptionError("page %d is more than %d pages deep", id, maxDepth)
	}
	page, err := w.file.readNode(id)
	if err != nil {
		return err
	}

	// bbolt finds a page in its parent by its first key, so they are equal. Only a root may be empty.
	isRoot := parentKey == nil
	beginsWithKey := len(page.elements) > 0 && bytes.Equal(parentKey, page.elements[0].key)
	if !isRoot && !beginsWithKey {
		return corruptionError("page %d does not begin with the key in its parent", id)
	}

	if page.leaf {
		return w.visitLeaf(id, page)
	}
	for _, child := range page.elements {
		if err := w.visitPage(child.page, child.key, depth+1); err != nil {
			return err
		}
	}
	return nil
}

func (w *treeWalk) visitLeaf(id uint64, leaf *node) error {
	for _, e := range leaf.elements {
		if w.lastKey != nil && bytes.Compare(w.lastKey, e.key) >= 0 {
			return corruptionError("page %d is out of order", id)
		}
		w.lastKey = e.key

		if err := w.each(e); err != nil {
			return fmt.Errorf("page %d: %w", id, err)
		}
	}
	return nil
}
