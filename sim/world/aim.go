package world

import (
	"math/rand/v2"
	"time"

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

// DrawReactionTime returns the delay of a strike, in nanoseconds: before a request reaches its host, before the report, or later.
// It is never 0, because a transcript could not order two events of the same instant.
func DrawReactionTime(r *rand.Rand) int64 {
	mean := chance.Pick(r, 0, 20*time.Millisecond, 300*time.Millisecond)
	return 1 + chance.Exponential(r, mean, 2*time.Second)
}
