package check

import (
	"github.com/blixard/blixard/sim/client/deployer"
	"github.com/blixard/blixard/sim/world"
)

// rolloutsChecker connects package deployer to the log.
type rolloutsChecker struct{ deployer.Checker }

func (ck *rolloutsChecker) subscribe(w *env) {
	eachGeneration(w, func() { *ck = rolloutsChecker{} })
	onGap(w, ck.Load)
	on(w, ck.OnPlanned)
	on(w, func(e world.EntryApplied) {
		if ck.CheckEntry(w.World, w.access.acceptedCommand(e.Changes)) {
			w.checks["rollouts"]++
		}
	})
}
