package fault

import (
	"time"

	"github.com/blixard/blixard/sim/world"
)

// Clone duplicates the disk and VM files of a host to a spare machine, and boots the clone. Two machines
// then have the same node id, with different boot ids. If Steal is 1, the clone receives the messages
// for the original's address. If CutOff is 1, the original is isolated meanwhile, as when an operator replaces a host that
// only seems to be off. At the end, the machine whose boot id the cluster has not recorded is wiped.
//
// Node and To are indexes into the eligible machines, modulo their number.
//
// Servers are never cloned, because Raft doesn't tolerate two voters with one id. If the clone gets the leases,
// its copies of replicated volumes have gone back in time.
type Clone struct {
	Node, To world.Number
	Steal    int
	CutOff   int
	For      time.Duration
}

func (Clone) draw(d drawer) Fault {
	return Clone{d.drawNode(), d.drawNode(), d.IntN(2), d.IntN(2), d.drawDuration() + d.drawDuration()}
}

func (f Clone) inject(w *target) bool {
	original := w.idleHost(f.Node)
	clone := w.idleSpare(f.To)
	if original == nil || clone == nil {
		return false
	}

	w.reserve(original)
	w.reserve(clone)
	original.CloneTo(clone, f.Steal != 0)
	if f.CutOff != 0 {
		Isolate{original.Number(), f.For}.inject(w)
	}

	w.undoAfter(f, f.For, func() {
		original.EndClone(clone)
		w.clients.Operator(original).EndTask()
		w.clients.Operator(clone).EndTask()
	})
	return true
}
