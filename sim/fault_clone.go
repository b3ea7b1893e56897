package sim

import (
	"maps"
	"slices"
	"time"

	"github.com/tidwall/btree"

	"github.com/blixard/blixard/vmm/hosttest"
)

func init() { registerFaults(Clone{}) }

// Clone copies the disk and VM files of a host to a spare machine, and boots the copy. Two machines
// then have the same node id, with different boot ids. If Steal is 1, the copy receives the messages
// for the original's address. At the end, the machine whose boot id the cluster has not recorded is
// wiped.
//
// Node and To are indexes into the eligible machines, modulo their number.
//
// Servers are never cloned, because Raft doesn't tolerate two voters with one id.
type Clone struct {
	Node, To N
	Steal    int
	For      time.Duration
}

func (Clone) drawRandom(d dice) Fault {
	return Clone{d.drawNode(), d.drawNode(), d.IntN(2), d.drawDuration() + d.drawDuration()}
}

func (f Clone) injectInto(w *World) bool {
	m, c := w.idleHost(f.Node, true), w.idleHost(f.To, false)
	if m == nil || c == nil {
		return false
	}
	m.keeper.startChore(func() {}) // keep other chores away from both machines
	c.keeper.startChore(func() {})
	c.powerOff()
	c.setDisk(m.disk.clone())
	c.member, c.generation, c.nodeName, c.cloneOf = true, m.generation, m.nodeName, m
	c.setNodeID(m.id)
	c.sender, c.movedTo = m.sender, m.movedTo
	c.capacity = m.capacity // the same size, because existing placements are not checked again
	c.softwareOf = m.softwareIndex()
	c.dirs = btree.NewMap[string, *vmDir](0)
	c.contract = hosttest.Contract{} // the earlier reports of c were about other files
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
	if f.Steal != 0 {
		w.byAddress[m.listenAddress] = c
	}
	c.powerOn()
	w.undoAfter(f, f.For, func() {
		loser := c
		if w.judges.newest.nodes[c.id].GetHost().GetBootId() == c.bootID {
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
		m.keeper.endChore()
		c.keeper.endChore()
	})
	return true
}

// idleHost returns the n-th host-only machine with the given membership whose keeper is not busy, or
// nil.
func (w *World) idleHost(n N, member bool) *Machine {
	var list []*Machine
	for _, m := range w.machines {
		if !m.Server && m.member == member && !m.disk.corrupt && !m.keeper.busy {
			list = append(list, m)
		}
	}
	if len(list) == 0 {
		return nil
	}
	return list[int(n)%len(list)]
}
