package check

import (
	"cmp"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// intentChecker runs package intent, and checks that a client gets the answer that the log has.
type intentChecker struct {
	answers map[string]*logv1.Response // the first one, by principal and request id
	saved   newest.Records             // from a restore until its first state
}

func (ck *intentChecker) subscribe(w *env) {
	eachGeneration(w, func() { ck.answers = map[string]*logv1.Response{} })
	on(w, func(e world.EntryApplied) {
		w.checks["intent"]++
		checkOrders(w.World, w.before, e.Changes, w.access.acceptedCommand(e.Changes))
		if cmd, resp := w.requestOf(e.Changes); cmd != nil {
			key := cmd.Principal + "\x00" + cmd.RequestId
			ck.answers[key] = cmp.Or(ck.answers[key], resp)
		}
	})
	on(w, func(e client.OperationEnded) {
		op, want := e.Operation, ck.answers[e.Operation.Key]
		if want != nil && !op.Unknown && op.Verb != client.UploadArchive && // an upload ends with the answer to its second request
			(op.Revision != want.Revision || op.Error.GetReason() != want.Error.GetReason() || op.VM.GetUid() != want.GetVm().GetUid()) {
			w.FailRun("a retry gets the first answer", "%v, and the log has %v", op, want)
		}
	})
	on(w, func(world.RestoreBegun) { ck.saved = w.Saved })
	onGap(w, func(s *cluster.State) {
		checkRestoredOrders(w.World, ck.saved, newest.RecordsOf(s))
		ck.saved = nil
	})
}
