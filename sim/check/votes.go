package check

import "github.com/blixard/blixard/sim/world"

// votesChecker checks each change of the voters: see package voters.
type votesChecker struct{ model votesModel }

func (ck *votesChecker) subscribe(w *env) {
	onGap(w, ck.model.Load)
	on(w, func(e world.EntryApplied) {
		if ck.model.OnEntry(w.World, w.access.acceptedCommand(e.Changes)) {
			w.checks["votes"]++
		}
	})
}
