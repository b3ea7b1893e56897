package fault

import (
	"time"

	"github.com/blixard/blixard/sim/world"
)

// Clone duplicates the disk and VM files of a host to a spare machine, and boots the clone. Two machines
// then have the same node id, with different boot ids. If Steal is 1, the clone receives the messages
// for the original's address. At the end, the machine whose boot id the cluster has not recorded is
// wiped.
//
// Node and To are indexes into the eligible machines, modulo their number.
//
// Servers are never cloned, because Raft doesn't tolerate two voters with one id. If the clone gets the leases,
// its copies of replicated volumes have gone back in time.
type Clone struct {
	Node, To world.Number
	Steal    int
	For      time.Duration
}

func (Clone) draw(d drawer) Fault {
	return Clone{d.drawNode(), d.drawNode(), d.IntN(2), d.drawDuration() + d.drawDuration()}
}

func (f Clone) inject(w *target) bool {
	m := w.idleHost(f.Node, true)
	c := w.idleHost(f.To, false)
	if m == nil || c == nil {
		return false
	}
	w.clients.Operator(m).StartTask(func() {}) // keep other tasks away from both machines
	w.clients.Operator(c).StartTask(func() {})
	m.CloneTo(c, f.Steal != 0)
	w.undoAfter(f, f.For, func() {
		m.EndClone(c)
		w.clients.Operator(m).EndTask()
		w.clients.Operator(c).EndTask()
	})
	return true
}

// idleHost returns the n-th host-only machine with the given membership whose operator is not busy, or
// nil.
func (w *target) idleHost(n world.Number, member bool) *world.Machine {
	var list []*world.Machine
	for _, m := range w.Machines {
		if !m.Server && m.IsMember == member && !m.Disk.Corrupt && !m.Busy {
			list = append(list, m)
		}
	}
	if len(list) == 0 {
		return nil
	}
	return list[int(n)%len(list)]
}
