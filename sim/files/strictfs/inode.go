package strictfs

import (
	"maps"
	"time"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// inode is a file or a directory.
type inode struct {
	number  uint64
	links   int
	modTime time.Time

	entries, storedEntries entries // nil for a file

	cached, stored content
	pending        []fileChange
	// hasFailedSync is set if cached may have data that are neither stored nor pending.
	hasFailedSync bool

	fileLock, byteLock lock
}

// fileChange is a write, or without sectors a truncation.
type fileChange struct {
	first   int64 // the index of sectors[0]
	sectors []sector
	size    int64 // of the file afterwards
}

func (n *inode) isDir() bool { return n.entries != nil }

func (n *inode) info() vfs.Info {
	return vfs.Info{
		ID:             vfs.FileID{Device: 1, Inode: n.number},
		Size:           n.cached.size,
		AllocatedBytes: n.cached.allocatedBytes(),
		Links:          n.links,
		ModTime:        n.modTime,
		IsRegular:      !n.isDir(),
		IsDir:          n.isDir(),
	}
}

// usedBytes returns the space of an inode and of all below it. The names of a file share its space.
func (n *inode) usedBytes() int64 {
	bytes := n.cached.allocatedBytes() / int64(max(n.links, 1))
	for _, entry := range n.entries { // any order: a sum
		bytes += entry.usedBytes()
	}
	return bytes
}

func (n *inode) write(data []byte, offset int64) {
	if len(data) == 0 {
		return
	}
	n.cached.size = max(n.cached.size, offset+int64(len(data)))

	change := fileChange{first: offset / SectorBytes, size: n.cached.size}
	change.sectors = make([]sector, 0, len(data)/SectorBytes+2)
	for len(data) > 0 {
		index := offset / SectorBytes
		length := min(int64(len(data)), SectorBytes-offset%SectorBytes)
		old := n.cached.get(index)
		next := patched(old, offset%SectorBytes, data[:length])
		if next != old {
			n.cached.set(index, next)
		}

		change.sectors = append(change.sectors, next)
		data = data[length:]
		offset += length
	}
	n.pending = append(n.pending, change)
}

func (n *inode) truncate(size int64) {
	n.cached.resize(size)
	n.pending = append(n.pending, fileChange{size: size})
}

// applyPending changes a version by the surviving part of the pending changes.
func (n *inode) applyPending(version *content, isKept survival) {
	for i, change := range n.pending {
		if isKept(i, metadata) {
			version.resize(change.size)
		}

		for at, data := range change.sectors {
			if index := change.first + int64(at); isKept(i, index) {
				version.size = max(version.size, min((index+1)*SectorBytes, change.size))
				version.set(index, data)
			}
		}
	}
}

func (n *inode) store(isKept survival) {
	n.applyPending(&n.stored, isKept)
	n.pending = nil
}

// failSync loses sectors, but no size, because a file system whose journal fails accepts no further writes.
func (n *inode) failSync(isKept survival) {
	n.store(func(change int, sector int64) bool { return sector == metadata || isKept(change, sector) })
	n.hasFailedSync = true
}

// cutPower leaves the inode without links, which the caller counts again.
func (n *inode) cutPower(isKept survival) {
	n.store(isKept)
	n.cached = n.stored.clone()
	n.entries = maps.Clone(n.storedEntries)
	n.hasFailedSync = false
	n.links = 0
	n.fileLock = lock{}
	n.byteLock = lock{}
}

func (n *inode) dropCache(start, end int64) {
	if !n.hasFailedSync {
		return
	}

	fresh := n.stored.clone()
	n.applyPending(&fresh, keepAll)
	for index := start / SectorBytes; index*SectorBytes < min(end, n.cached.size); index++ {
		n.cached.set(index, fresh.get(index))
	}
}
