package sim

import "time"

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

func (f Clone) injectInto(w *target) bool {
	m, c := w.idleHost(f.Node, true), w.idleHost(f.To, false)
	if m == nil || c == nil {
		return false
	}
	w.clients.keeperOf(m).startChore(func() {}) // keep other chores away from both machines
	w.clients.keeperOf(c).startChore(func() {})
	m.cloneTo(c, f.Steal != 0)
	w.undoAfter(f, f.For, func() {
		m.endClone(c)
		w.clients.keeperOf(m).endChore()
		w.clients.keeperOf(c).endChore()
	})
	return true
}

// idleHost returns the n-th host-only machine with the given membership whose keeper is not busy, or
// nil.
func (w *target) idleHost(n N, member bool) *Machine {
	var list []*Machine
	for _, m := range w.machines {
		if !m.Server && m.member == member && !m.disk.corrupt && !m.busy {
			list = append(list, m)
		}
	}
	if len(list) == 0 {
		return nil
	}
	return list[int(n)%len(list)]
}
