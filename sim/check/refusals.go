package check

import (
	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/sim/check/refusals"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// refusalsChecker compares each answer with the prediction of package refusals.
type refusalsChecker struct{}

func (*refusalsChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) {
		cmd, resp := w.requestOf(e.Changes)
		if cmd == nil || !core.ClientOp(cmd) {
			return
		}

		w.checks["refusals"]++
		w.countRefusal(resp)
		if promise, why := refusals.Check(w.before, cmd, resp.Error); promise != "" {
			w.FailRun(promise, "index %d: %s %s: %v", w.Newest.Index, client.OpName(cmd), why, newest.OpOf(cmd))
		}
	})
}
