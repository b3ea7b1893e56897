package check

import "github.com/blixard/blixard/sim/world"

// secretsChecker connects package secrecy to the log.
type secretsChecker struct{ secretsModel }

func (ck *secretsChecker) subscribe(w *env) {
	eachGeneration(w, func() { *ck = secretsChecker{} })
	onGap(w, ck.Load)
	on(w, func(e world.EntryApplied) {
		if ck.CheckEntry(w.World, e.Changes, w.access.acceptedCommand(e.Changes)) {
			w.checks["secrets"]++
		}
	})
}
