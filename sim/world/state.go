package world

import (
	"github.com/blixard/blixard/core/cluster"
)

// reloadEvery is the number of entries between reloads of the whole state.
const reloadEvery = 200

// followState applies the entries of a server's step to the newest state. v is the server's state after them.
func (w *World) followState(v *cluster.State, changes []cluster.Change) {
	n := &w.Newest
	n.ArtifactsChanged = n.VMs == nil
	for len(changes) > 0 {
		k := 1
		for k < len(changes) && changes[k].Index == changes[0].Index {
			k++
		}
		if n.VMs != nil && changes[0].Index == n.Index+1 {
			n.Apply(changes[:k])
			Emit(w, EntryApplied{changes[:k], v})
		}
		changes = changes[k:]
	}
	gap := n.VMs == nil || n.Index < v.Revision()
	Emit(w, StateFollowed{v, gap})
	if !gap && (n.Index > v.Revision() || n.Index%reloadEvery != 0) {
		return
	}
	if same := n.Load(v); !gap && !same {
		w.FailRun("entries report all their changes", "at index %d the state is not what was followed entry by entry", n.Index)
	}
	Emit(w, StateLoaded{v, gap})
}
