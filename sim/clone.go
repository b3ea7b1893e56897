package sim

import (
	"maps"
	"slices"

	"github.com/tidwall/btree"
)

// cloneTo copies the disk and the VM files of a host to c, and boots c. With steal, c receives the
// messages for the original's address.
func (m *Machine) cloneTo(c *Machine, steal bool) {
	w := m.w
	c.powerOff()
	c.setDisk(m.disk.clone())
	c.member, c.generation, c.nodeName, c.cloneOf = true, m.generation, m.nodeName, m
	c.setNodeID(m.id)
	c.sender, c.movedTo = m.sender, m.movedTo
	c.capacity = m.capacity // the same size, because existing placements are not checked again
	c.softwareOf = m.softwareIndex()
	c.dirs = btree.NewMap[string, *vmDir](0)
	Emit(w, MachineCloned{c})
	c.volumes = maps.Clone(m.volumes)
	// any order: each alike
	for uid, v := range c.volumes {
		copied := *v
		c.volumes[uid] = &copied
	}
	m.dirs.Scan(func(uid string, d *vmDir) bool {
		copied := *d
		copied.shim, copied.guest, copied.zombie, copied.disks = nil, nil, nil, d.copyDisks()
		c.dirs.Set(uid, &copied)
		return true
	})
	if steal {
		w.byAddress[m.listenAddress] = c
	}
	c.powerOn()
}

// endClone wipes the host or its clone c: the one whose boot id the cluster has not recorded.
func (m *Machine) endClone(c *Machine) {
	w := m.w
	loser := c
	if w.newest.nodes[c.id].GetHost().GetBootId() == c.bootID {
		loser = m
	}
	w.machinesByID[c.id] = slices.DeleteFunc(w.machinesByID[c.id], func(m *Machine) bool { return m == loser })
	loser.powerOff()
	loser.wipeDisk()
	if loser == m { // the copy is the node now, and has its address
		m.listenAddress, c.listenAddress = c.listenAddress, m.listenAddress
	}
	w.byAddress[m.listenAddress], w.byAddress[c.listenAddress] = m, c
	c.cloneOf = nil
}
