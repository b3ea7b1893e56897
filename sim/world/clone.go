package world

import (
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/sorted"
)

// CloneTo copies the disk and the VM files of a host to c, and boots c. With steal, c receives the
// messages for the original's address.
func (m *Machine) CloneTo(c *Machine, steal bool) {
	w := m.w
	c.PowerOff()
	c.setDisk(m.Disk.Clone())

	c.IsMember = true
	c.Generation = m.Generation
	c.NodeName = m.NodeName
	c.CloneOf = m
	c.setNodeID(m.ID)
	c.Sender = m.Sender
	c.movedTo = m.movedTo
	c.Capacity = m.Capacity // the same size, because existing placements are not checked again
	c.softwareOf = m.softwareIndex()

	m.cloneFilesTo(c)

	if steal {
		w.byAddress[m.listenAddress] = c
	}
	c.PowerOn()
}

// cloneFilesTo replaces the volumes, the shares and the VM directories of a clone. The clone gets no processes.
func (m *Machine) cloneFilesTo(clone *Machine) {
	clone.Dirs = &sorted.Map[string, *Dir]{}
	Emit(m.w, MachineCloned{clone})

	m.cloneStoreTo(clone)
	clone.directories = slices.Clone(m.directories)

	m.readChanges()
	clone.setVMDisk(m.vmDisk.Clone(clone.fileRand))
	clone.DestroySnapshots()
	clone.Volumes = maps.Clone(m.Volumes)
	// any order: each alike
	for uid, volume := range clone.Volumes {
		copied := *volume
		clone.Volumes[uid] = &copied
	}
	m.w.Replicator.CloneFiles(m, clone)

	m.Dirs.Scan(func(uid string, dir *Dir) bool {
		copied := *dir
		copied.loseProcesses()
		clone.Dirs.Set(uid, &copied)
		return true
	})
}

// EndClone wipes the host or its clone c: the one of which the cluster has recorded no boot.
func (m *Machine) EndClone(c *Machine) {
	w := m.w
	loser := c
	if c.isRecorded() {
		loser = m
	}

	w.machinesByID[c.ID] = slices.DeleteFunc(w.machinesByID[c.ID], func(m *Machine) bool { return m == loser })
	loser.PowerOff()
	loser.WipeDisk()

	if loser == m { // the clone is the node now, and has its address
		m.listenAddress, c.listenAddress = c.listenAddress, m.listenAddress
	}
	w.byAddress[m.listenAddress] = m
	w.byAddress[c.listenAddress] = c
	c.CloneOf = nil
}

// isRecorded reports whether the cluster has recorded a boot of this machine for its node, maybe an earlier one.
func (m *Machine) isRecorded() bool {
	machine, _, _ := strings.Cut(m.BootID, "-")
	return strings.HasPrefix(m.w.Newest.Nodes[m.ID].GetHost().GetBootId(), machine+"-")
}
