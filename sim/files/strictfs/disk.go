// Package strictfs is a file system in memory that keeps only the guarantees of package vfs.
//
// A [Disk] has each file and each name twice: as processes see it, and as it is stored. Between the two is a list of
// pending changes. A sync stores those of one file or directory. A power cut stores a random part of all:
//
//	content   each sector has any version since the last sync, whatever the other sectors have
//	size      each growth and each truncation is kept or lost, so a file may end with zeros in the place of its data
//	names     each creation, link, rename and removal is kept or lost; a lost directory loses its files
//
// A rename between two directories is kept or lost as a whole, as in each file system with a journal, so the sync of
// either directory stores it. The changes of one name are stored in their order, and a directory is removed only after
// its entries. No other order holds: a removal can overtake a link to the same file.
//
// A failed sync of a file stores a random part too, and forgets the rest, which stays readable until the cache is dropped.
//
// A [Process] is the vfs.FS of one process, and draws the faults. The number of random draws depends on the sequence of
// operations, and not on their sizes or data. There are no symlinks, owners or modes.
//
// pebble's MemFS is the model for this package. It has no holes, and no failed sync that loses data.
package strictfs

import (
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// Disk is a file system with its cache. Paths are absolute and clean.
type Disk struct {
	// Capacity is the size in bytes, or 0 for a disk that never fills. Other users take Foreign bytes of it.
	Capacity, Foreign int64
	// Now, if it is set, dates the changes of files.
	Now func() time.Time

	random    *rand.Rand
	root      *inode
	lastInode uint64
	pending   []nameChange
}

// New returns a disk that has only the directory "/".
func New(random *rand.Rand) *Disk {
	d := &Disk{random: random}
	d.root = d.newDir()
	return d
}

func (d *Disk) newFile() *inode {
	d.lastInode++
	node := &inode{number: d.lastInode}
	d.touch(node)
	return node
}

func (d *Disk) newDir() *inode {
	dir := d.newFile()
	dir.entries = entries{}
	dir.storedEntries = entries{}
	return dir
}

// touch gives an inode a later time of modification.
func (d *Disk) touch(node *inode) {
	node.modTime = node.modTime.Add(time.Nanosecond)
	if d.Now != nil && d.Now().After(node.modTime) {
		node.modTime = d.Now()
	}
}

// lookUp returns the inode with a path, or the error number of the kernel.
func (d *Disk) lookUp(path string) (*inode, error) {
	node := d.root
	for name := range strings.SplitSeq(path, "/") {
		if name == "" {
			continue
		}
		if !node.isDir() {
			return nil, syscall.ENOTDIR
		}
		if node = node.entries[name]; node == nil {
			return nil, syscall.ENOENT
		}
	}
	return node, nil
}

// slotOf returns the place of a name, which need not exist.
func (d *Disk) slotOf(path string) (slot, error) {
	parent, name := filepath.Split(path)
	dir, err := d.lookUp(parent)
	if err != nil {
		return slot{}, err
	}
	if !dir.isDir() {
		return slot{}, syscall.ENOTDIR
	}
	return slot{dir, name}, nil
}

// walk calls visit once for each name below a directory, in the order of the paths. visit may replace the entries of its inode.
func walk(dir *inode, path string, visit func(path string, node *inode)) {
	for _, name := range slices.Sorted(maps.Keys(dir.entries)) {
		node := dir.entries[name]
		visit(path+"/"+name, node)
		walk(node, path+"/"+name, visit)
	}
}

// CutPower stores a random part of the pending changes, and loses the cache. All processes must have ended.
func (d *Disk) CutPower() {
	isKept := d.drawSurvival()
	d.storeNames(func(i int, _ nameChange) bool { return isKept(i, metadata) })
	d.pending = nil

	d.root.entries = maps.Clone(d.root.storedEntries)
	isVisited := map[*inode]bool{}
	walk(d.root, "", func(_ string, node *inode) {
		if !isVisited[node] {
			isVisited[node] = true
			node.cutPower(d.drawSurvival())
		}
		node.links++
	})
}

// survival reports whether a sector of the pending change with an index reaches the disk.
type survival func(change int, sector int64) bool

// metadata is the sector of a size or a name.
const metadata = -1

func keepAll(int, int64) bool { return true }

func (d *Disk) drawSurvival() survival {
	percent := chance.Pick[uint64](d.random, 0, 20, 50, 50, 90, 100)
	salt := d.random.Uint64()
	return func(change int, sector int64) bool {
		return chance.Scramble(salt+uint64(change)<<32+uint64(sector))%100 < percent
	}
}

// space measures the disk. A file without a name takes no space.
func (d *Disk) space() vfs.Space {
	if d.Capacity == 0 {
		const plenty = 1 << 50
		return vfs.Space{Free: plenty, Size: plenty}
	}
	return vfs.Space{Free: max(d.Capacity-d.Foreign-d.root.usedBytes(), 0), Size: d.Capacity}
}

// Paths returns the paths of all files and directories, sorted.
func (d *Disk) Paths() (paths []string) {
	walk(d.root, "", func(path string, _ *inode) { paths = append(paths, path) })
	return paths
}

// Content returns a copy of what a process would read from a file, or nil if the file does not exist.
func (d *Disk) Content(path string) []byte {
	node, err := d.lookUp(path)
	if err != nil {
		return nil
	}
	data := make([]byte, node.cached.size)
	node.cached.read(data, 0)
	return data
}

// SetContent durably creates or replaces a file in an existing directory, or removes it if data is nil.
func (d *Disk) SetContent(path string, data []byte) {
	var node *inode
	if data != nil {
		node = d.newFile()
		node.write(data, 0)
		node.store(keepAll)
	}
	d.setDurably(path, node)
}

// SetDir durably creates an empty directory in an existing one.
func (d *Disk) SetDir(path string) { d.setDurably(path, d.newDir()) }

func (d *Disk) setDurably(path string, node *inode) {
	place, err := d.slotOf(path)
	if err != nil {
		panic(path + ": " + err.Error())
	}
	d.changeNames(nameChange{edits: []edit{{place, node}}})
	d.syncDir(place.dir)
}
