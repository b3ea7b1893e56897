package strictfs

import "bytes"

// SectorBytes is the size of the unit that is written atomically.
const SectorBytes = 512

// inode is the content of a file. That of a directory is empty.
type inode struct {
	cached, stored []byte
	pending        []fileChange
	// hasFailedSync is set if cached may have data that are neither stored nor pending.
	hasFailedSync bool
}

// fileChange is a write, or without data a truncation.
type fileChange struct {
	offset int    // of a sector
	data   []byte // whole sectors, except at the end of the file
	size   int    // of the file afterwards
}

func resize(content []byte, size int) []byte {
	if size <= len(content) {
		return content[:size]
	}
	return append(content, make([]byte, size-len(content))...)
}

func (n *inode) write(data []byte, offset int) {
	if len(data) == 0 {
		return
	}
	end := offset + len(data)
	n.cached = resize(n.cached, max(len(n.cached), end))
	copy(n.cached[offset:], data)

	offset = offset / SectorBytes * SectorBytes
	end = min((end+SectorBytes-1)/SectorBytes*SectorBytes, len(n.cached))
	n.pending = append(n.pending, fileChange{offset: offset, data: bytes.Clone(n.cached[offset:end]), size: len(n.cached)})
}

func (n *inode) truncate(size int) {
	n.cached = resize(n.cached, size)
	n.pending = append(n.pending, fileChange{size: size})
}

// applyPending changes content by the surviving part of the pending changes.
func (n *inode) applyPending(content []byte, isKept survival) []byte {
	for i, change := range n.pending {
		if isKept(i, metadata) {
			content = resize(content, change.size)
		}

		for at := 0; at < len(change.data); at += SectorBytes {
			offset := change.offset + at
			if isKept(i, offset/SectorBytes) {
				sector := change.data[at:min(at+SectorBytes, len(change.data))]
				content = resize(content, max(len(content), offset+len(sector)))
				copy(content[offset:], sector)
			}
		}
	}
	return content
}

func (n *inode) store(isKept survival) {
	n.stored = n.applyPending(n.stored, isKept)
	n.pending = nil
}

// failSync loses sectors, but no size, because a file system whose journal fails accepts no further writes.
func (n *inode) failSync(isKept survival) {
	n.store(func(change, sector int) bool { return sector == metadata || isKept(change, sector) })
	n.hasFailedSync = true
}

func (n *inode) cutPower(isKept survival) {
	n.store(isKept)
	n.cached = append(n.cached[:0], n.stored...)
	n.hasFailedSync = false
}

func (n *inode) dropCache(start, end int) {
	end = min(end, len(n.cached))
	if n.hasFailedSync && start < end {
		fresh := n.applyPending(bytes.Clone(n.stored), keepAll)
		copy(n.cached[start:end], fresh[start:])
	}
}
