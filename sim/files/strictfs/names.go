package strictfs

import "slices"

// entries are the names in a directory.
type entries map[string]*inode

func (e entries) set(name string, node *inode) {
	if node == nil {
		delete(e, name)
	} else {
		e[name] = node
	}
}

// slot is the place of a name.
type slot struct {
	dir  *inode
	name string
}

// node returns the inode that has the name now, or nil.
func (s slot) node() *inode { return s.dir.entries[s.name] }

// edit gives a name to an inode, or with nil removes the name.
type edit struct {
	slot
	to *inode
}

// nameChange is atomic. A rename has two edits.
type nameChange struct {
	edits      []edit
	removedDir *inode // the directory that loses its only name, or nil
}

func (c nameChange) touches(dir *inode) bool {
	return slices.ContainsFunc(c.edits, func(e edit) bool { return e.dir == dir })
}

// follows reports whether a change can be stored only together with an earlier one.
func (c nameChange) follows(earlier nameChange) bool {
	hasSameName := func(a edit) bool {
		return slices.ContainsFunc(earlier.edits, func(b edit) bool { return a.slot == b.slot })
	}
	return slices.ContainsFunc(c.edits, hasSameName) || earlier.touches(c.removedDir)
}

// changeNames applies a change to the cache.
func (d *Disk) changeNames(change nameChange) {
	for _, e := range change.edits {
		if replaced := e.node(); replaced != nil {
			replaced.links--
		}
		if e.to != nil {
			e.to.links++
		}
		e.dir.entries.set(e.name, e.to)
		d.touch(e.dir)
	}
	d.pending = append(d.pending, change)
}

func (d *Disk) syncDir(dir *inode) {
	d.storeNames(func(_ int, change nameChange) bool { return change.touches(dir) })
}

// storeNames stores some pending changes, and those that they follow.
func (d *Disk) storeNames(isChosen func(i int, change nameChange) bool) {
	var stored, others []nameChange // the newest first
	for i, change := range slices.Backward(d.pending) {
		isNeeded := func(later nameChange) bool { return later.follows(change) }
		if isChosen(i, change) || slices.ContainsFunc(stored, isNeeded) {
			stored = append(stored, change)
		} else {
			others = append(others, change)
		}
	}

	for _, change := range slices.Backward(stored) {
		for _, e := range change.edits {
			e.dir.storedEntries.set(e.name, e.to)
		}
	}

	slices.Reverse(others)
	d.pending = others
}
