package check

import (
	"github.com/blixard/blixard/sim/needless"
	"github.com/blixard/blixard/sim/world"
)

// blameChecker runs needless.Blame.
type blameChecker struct{}

func (*blameChecker) subscribe(w *env) {
	blame := needless.NewBlame(w.World)
	on(w, func(e world.EntryApplied) {
		if cmd, _ := w.requestOf(e.Changes); cmd == nil && w.Counts["Reproposal"] == 0 { // faults and stories repeat old suspicions
			w.checks["blame"] += blame.CheckEntry(w.before)
		}
	})
}
