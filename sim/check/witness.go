package check

import (
	"cmp"
	"math"
	"slices"

	"github.com/anishathalye/porcupine"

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
		if op.Verb != client.StaleGet && !isUnanswered(op) && op.Revision != 0 {
			answered = append(answered, op)
		}
	}

	ended := slices.Clone(answered)
	slices.SortStableFunc(answered, func(a, b *client.Operation) int { return cmp.Compare(a.Call, b.Call) })
	slices.SortStableFunc(ended, func(a, b *client.Operation) int { return cmp.Compare(a.Return, b.Return) })

	// newest is the response with the highest revision among those that have arrived before the request op.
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

// witnessStep is an operation at its place in the log.
type witnessStep struct {
	revision uint64
	isRead   bool
	op       porcupine.Operation
}

// compareInLogOrder orders steps by their revisions. A write precedes the reads of its revision.
func compareInLogOrder(a, b witnessStep) int {
	switch {
	case a.revision != b.revision:
		return cmp.Compare(a.revision, b.revision)
	case a.isRead == b.isRead:
		return cmp.Compare(a.op.Call, b.op.Call)
	case a.isRead:
		return 1
	}
	return -1
}

// provesLinearizable reports whether a name's history fits the sequential model in log order. A
// false result proves nothing. executed has the log index of each request.
func provesLinearizable(executed map[string]uint64, ops []porcupine.Operation) bool {
	var steps []witnessStep
	for _, timed := range ops {
		op := timed.Input.(*client.Operation)
		revision := op.Revision
		if isUnanswered(op) {
			revision = executed[op.Key]
			if revision == 0 {
				continue // no execution was observed
			}
		}
		if revision == 0 {
			return false
		}
		steps = append(steps, witnessStep{revision, op.Verb.IsRead(), timed})
	}
	slices.SortStableFunc(steps, compareInLogOrder)

	state := HistoryModel.Init()
	latestCall := int64(math.MinInt64)
	for _, step := range steps {
		if step.op.Return < latestCall { // the log order contradicts real time
			return false
		}
		latestCall = max(latestCall, step.op.Call)

		isPossible, next := HistoryModel.Step(state, step.op.Input, step.op.Output)
		if !isPossible {
			return false
		}
		state = next
	}
	return true
}
