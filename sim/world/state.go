package world

import (
	"github.com/blixard/blixard/core/cluster"
)

// reloadEvery is the number of entries between reloads of the whole state.
const reloadEvery = 200

// followState applies the entries of a server's step to the newest state. view is the server's state after them.
func (w *World) followState(view *cluster.State, changes []cluster.Change) {
	followed := &w.Newest
	followed.ArtifactsChanged = followed.VMs == nil
	for len(changes) > 0 {
		entry := changesOfFirstEntry(changes)
		changes = changes[len(entry):]

		isNext := followed.VMs != nil && entry[0].Index == followed.Index+1
		if isNext {
			followed.Apply(entry)
			Emit(w, EntryApplied{entry, view})
		}
	}

	hasGap := followed.VMs == nil || followed.Index < view.Revision()
	Emit(w, StateFollowed{view, hasGap})

	isCrossCheckDue := followed.Index == view.Revision() && followed.Index%reloadEvery == 0
	if !hasGap && !isCrossCheckDue {
		return
	}

	wasEqual := followed.Load(view)
	if !hasGap && !wasEqual {
		w.FailRun("entries report all their changes", "at index %d the state is not what was followed entry by entry", followed.Index)
	}
	Emit(w, StateLoaded{view, hasGap})
}

// changesOfFirstEntry returns the leading changes that have the same index. The list must not be empty.
func changesOfFirstEntry(changes []cluster.Change) []cluster.Change {
	end := 1
	for end < len(changes) && changes[end].Index == changes[0].Index {
		end++
	}
	return changes[:end]
}
