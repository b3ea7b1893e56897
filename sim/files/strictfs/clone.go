package strictfs

import (
	"maps"
	"math/rand/v2"
)

// Clone returns a disk that durably has what processes see of this one, with the same numbers of inodes.
func (d *Disk) Clone(random *rand.Rand) *Disk {
	return &Disk{
		Capacity:  d.Capacity,
		Foreign:   d.Foreign,
		random:    random,
		root:      d.root.clone(map[*inode]*inode{}),
		lastInode: d.lastInode,
	}
}

func (n *inode) clone(clones map[*inode]*inode) *inode {
	if clones[n] != nil { // the file has several names
		return clones[n]
	}

	clone := &inode{number: n.number, links: n.links, modTime: n.modTime, cached: n.cached.clone(), stored: n.cached.clone()}
	clones[n] = clone
	clone.entries = maps.Clone(n.entries)
	for name, entry := range n.entries { // any order: each alike
		clone.entries[name] = entry.clone(clones)
	}
	clone.storedEntries = maps.Clone(clone.entries)
	return clone
}
