package check

import (
	"time"

	"github.com/blixard/blixard/sim/needless"
	"github.com/blixard/blixard/sim/world"
)

// promptChecker runs needless.CheckPrompt, at most once in a second.
type promptChecker struct{ checkedAt int64 }

func (ck *promptChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) {
		if w.Now-ck.checkedAt > int64(time.Second) && e.State.Revision() == w.Newest.Index && needless.CheckPrompt(w.World, e.State) {
			ck.checkedAt = w.Now
			w.checks["prompt"]++
		}
	})
}
