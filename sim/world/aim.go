package world

import (
	"math/rand/v2"

	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/newest"
)

// AimAtTransitions calls strike for some of the transitions that begin while faults occur. strike reports whether it
// has acted, and must only schedule its action.
//
// A stage is chosen with probability rate/(1+n), where n counts the earlier strikes at that stage. Otherwise the
// starts of VMs would get nearly all strikes, and a recovery none.
func (w *World) AimAtTransitions(r *rand.Rand, rate float64, strike func(newest.Transition) bool) {
	strikes := map[string]int{}
	Observe(w, func(EntryApplied) {
		if w.Phase != Safety {
			return
		}
		for _, transition := range w.Newest.Transitions {
			isChosen := chance.Occurs(r, rate/float64(1+strikes[transition.Stage]))
			if isChosen && strike(transition) {
				strikes[transition.Stage]++
			}
		}
	})
}
