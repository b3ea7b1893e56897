package check

import (
	"math"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world/exemption"
)

const neverLost = "acknowledged is never lost"

// checkAcknowledged checks that the final state contains every acknowledged change. A created VM
// exists with its uid, unless a client may have deleted it. A deleted VM is gone or being deleted.
func (w *env) checkAcknowledged(state *cluster.State) {
	w.checkSnapshotsKept(state)
	w.checkLabels(state)

	deletedUntil := w.lastEffects(client.Delete)
	for _, op := range w.clients.History {
		if !hasSucceeded(op) || op.VM == nil {
			continue
		}

		w.checks["acknowledged"]++
		if op.Revision > state.Revision() {
			w.FailRun(neverLost, "%v: the state ends at %d", op, state.Revision())
		}

		vm := state.VMByUID(op.VM.Uid)
		mayBeDeleted := deletedUntil[op.Name] >= op.Call || op.VM.Deleting
		switch {
		case op.Verb == client.Create && vm == nil && !mayBeDeleted:
			w.FailRun(neverLost, "%v: it is missing, and was not deleted", op)
		case op.Verb == client.Delete && vm != nil && !vm.Deleting:
			w.FailRun(neverLost, "%v: it is there and is not being deleted", op)
		}
	}
}

// checkSnapshotsKept checks that each acknowledged snapshot exists, unless a client may have deleted
// it or its host was removed.
func (w *env) checkSnapshotsKept(state *cluster.State) {
	deletedUntil := w.lastEffects(client.DeleteSnapshot)
	for _, op := range w.clients.History {
		snapshot := op.Snapshot
		if op.Verb != client.CreateSnapshot || !hasSucceeded(op) || snapshot == nil {
			continue
		}

		mayBeDeleted := deletedUntil[op.Name] >= op.Call
		isHostRemoved := state.Node(snapshot.NodeId).GetHost() == nil
		if mayBeDeleted || w.Excuses(exemption.SnapshotOfRemovedHost, isHostRemoved) {
			continue
		}

		w.checks["acknowledged"]++
		if state.Snapshot(snapshot.Name).GetUid() != snapshot.Uid {
			w.FailRun(neverLost, "%v: the snapshot %s is missing, and was not deleted", op, snapshot.Uid)
		}
	}
}

func hasSucceeded(op *client.Operation) bool { return op.Error == nil && op.Return != 0 }

// lastEffects returns, by name, the latest time at which an operation with a verb may have taken effect.
func (w *env) lastEffects(verb client.Verb) map[string]int64 {
	last := map[string]int64{}
	for _, op := range w.clients.History {
		if op.Verb != verb {
			continue
		}

		end := op.Return
		if isUnanswered(op) {
			end = math.MaxInt64
		}
		last[op.Name] = max(last[op.Name], end)
	}
	return last
}
