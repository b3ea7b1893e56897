package check

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/trace"
)

// The witness checker proves linearizability cheaply, with the log order as the witness. No response may be
// older than one that arrived before its request. In log order, the history of each name must fit
// the sequential model.
//
// Names without such a proof need the search in histories.go.

// checkRealTimeOrder checks that no response has an older revision than one that preceded its
// request.
func (w *env) checkRealTimeOrder() {
	var answered []*client.Operation
	for _, op := range w.clients.History {
		if op.Verb != client.StaleGet && op.Return != 0 && !op.Unknown && op.Revision != 0 {
			answered = append(answered, op)
		}
	}
	ended := slices.Clone(answered)
	slices.SortStableFunc(answered, func(a, b *client.Operation) int { return cmp.Compare(a.Call, b.Call) })
	slices.SortStableFunc(ended, func(a, b *client.Operation) int { return cmp.Compare(a.Return, b.Return) })
	var newest *client.Operation
	for _, op := range answered {
		for len(ended) > 0 && ended[0].Return < op.Call {
			if newest == nil || ended[0].Revision > newest.Revision {
				newest = ended[0]
			}
			ended = ended[1:]
		}
		if newest != nil && op.Revision < newest.Revision {
			w.FailRun("histories are linearizable", "%v: asked at %s, it is answered as of %d, and answered at %s was %v",
				op, trace.FormatTime(op.Call), op.Revision, trace.FormatTime(newest.Return), newest)
			return
		}
		w.checks["witness"]++
	}
}
