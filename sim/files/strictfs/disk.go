// Package strictfs is a file system in memory that keeps only the guarantees of package vfs.
//
// A [Disk] has each file and each name twice: as processes see it, and as it is stored. Between the two is a list of
// pending changes. A sync stores those of one file or directory. A power cut stores a random part of all:
//
//	content   each sector has any version since the last sync, whatever the other sectors have
//	size      each growth and each truncation is kept or lost, so a file may end with zeros in the place of its data
//	names     each creation, link, rename and removal is kept or lost; a lost directory loses its files
//
// A failed sync of a file stores a random part too, and forgets the rest, which stays readable until the cache is dropped.
//
// A [Process] is the vfs.FS of one process, and draws the faults. One process runs at a time, so each lock is free.
// The number of random draws depends on the sequence of operations, and not on their sizes or data.
//
// pebble's MemFS is the model for this package. It has no holes, and no failed sync that loses data.
package strictfs

import (
	"bytes"
	"maps"
	"math/rand/v2"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/sim/seed/chance"
)

// Disk is a file system with its cache. Paths are absolute and clean.
type Disk struct {
	random  *rand.Rand
	names   names
	stored  names
	pending []dirChange
}

// names has files and directories by their paths.
type names map[string]*inode

// dirChange is an atomic change of one directory.
type dirChange struct {
	dir     string
	entries names // nil removes a name
}

func (n names) apply(change dirChange) {
	maps.Copy(n, change.entries)
	maps.DeleteFunc(n, func(_ string, node *inode) bool { return node == nil })
}

// sorted returns the paths, each directory before its entries.
func (n names) sorted() []string { return slices.Sorted(maps.Keys(n)) }

// New returns a disk that has only the directory "/".
func New(random *rand.Rand) *Disk {
	root := names{"/": {}}
	return &Disk{random: random, names: root, stored: maps.Clone(root)}
}

func (d *Disk) changeDir(dir string, entries names) {
	change := dirChange{dir, entries}
	d.names.apply(change)
	d.pending = append(d.pending, change)
}

func (d *Disk) syncDir(dir string) {
	var others []dirChange
	for _, change := range d.pending {
		if change.dir == dir {
			d.stored.apply(change)
		} else {
			others = append(others, change)
		}
	}
	d.pending = others
}

// CutPower stores a random part of the pending changes, and loses the cache. The last process must have ended.
func (d *Disk) CutPower() {
	isKept := d.drawSurvival()
	for i, change := range d.pending {
		if isKept(i, metadata) {
			d.stored.apply(change)
		}
	}
	d.pending = nil

	for _, path := range d.stored.sorted() {
		if d.stored[filepath.Dir(path)] == nil {
			delete(d.stored, path)
			continue
		}
		d.stored[path].cutPower(d.drawSurvival())
	}
	d.names = maps.Clone(d.stored)
}

// survival reports whether a sector of the pending change with an index reaches the disk.
type survival func(change, sector int) bool

// metadata is the sector of a size or a name.
const metadata = -1

func keepAll(_, _ int) bool { return true }

func (d *Disk) drawSurvival() survival {
	percent := chance.Pick[uint64](d.random, 0, 20, 50, 50, 90, 100)
	salt := d.random.Uint64()
	return func(change, sector int) bool {
		return chance.Scramble(salt+uint64(change)<<32+uint64(sector))%100 < percent
	}
}

// Content returns a copy of what a process would read from a file, or nil if the file does not exist.
func (d *Disk) Content(path string) []byte {
	node := d.names[path]
	if node == nil {
		return nil
	}
	return append([]byte{}, node.cached...)
}

// SetContent durably creates or replaces a file, or removes it if content is nil. An empty file is also a directory.
// The last process must have ended.
func (d *Disk) SetContent(path string, content []byte) {
	var node *inode
	if content != nil {
		node = &inode{cached: bytes.Clone(content), stored: bytes.Clone(content)}
	}
	d.changeDir(filepath.Dir(path), names{path: node})
	d.syncDir(filepath.Dir(path))
}
