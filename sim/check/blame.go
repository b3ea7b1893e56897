package check

import "github.com/blixard/blixard/sim/world"

// blameChecker runs needless.Blame and needless.Losses.
type blameChecker struct{}

func (*blameChecker) subscribe(w *env) {
	blame, losses := newBlameModel(w.World), newDataLosses(w.World)
	on(w, func(e world.EntryApplied) {
		losses.CheckEntry(w.before, e.Changes)
		if cmd, _ := w.requestOf(e.Changes); cmd == nil && w.Counts["Reproposal"] == 0 { // faults and stories repeat old suspicions
			w.checks["blame"] += blame.CheckEntry(w.before)
		}
	})
}
