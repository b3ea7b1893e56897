package check

import (
	"cmp"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"

	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/trace"
)

// The witness checker proves linearizability cheaply, with the log order as the witness. No response may be
// older than one that arrived before its request. In log order, the history of each name must fit
// the sequential model.
//
// Names without such a proof need the search in histories.go.

// checkRealTimeOrder checks that no response has an older revision than one that preceded its
// request.
func checkRealTimeOrder(w *env) {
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

// provesLinearizable reports whether a name's history fits the sequential model in log order. A
// false result proves nothing. executed has the log index of each request.
func provesLinearizable(executed map[string]uint64, ops []porcupine.Operation) bool {
	type step struct {
		at   uint64
		read bool
		op   porcupine.Operation
	}
	var steps []step
	for _, o := range ops {
		op := o.Input.(*client.Operation)
		at := op.Revision
		if op.Unknown || op.Return == 0 {
			if at = executed[op.Key]; at == 0 {
				continue // no execution was observed
			}
		}
		if at == 0 {
			return false
		}
		steps = append(steps, step{at, op.Verb.IsRead(), o})
	}
	slices.SortStableFunc(steps, func(a, b step) int {
		if c := cmp.Compare(a.at, b.at); c != 0 || a.read == b.read {
			return cmp.Or(c, cmp.Compare(a.op.Call, b.op.Call))
		}
		if a.read {
			return 1
		}
		return -1
	})
	state, asked := Model.Init(), int64(math.MinInt64)
	for _, s := range steps {
		if s.op.Return < asked {
			return false
		}
		asked = max(asked, s.op.Call)
		ok, next := Model.Step(state, s.op.Input, s.op.Output)
		if !ok {
			return false
		}
		state = next
	}
	return true
}
