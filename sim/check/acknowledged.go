package check

import (
	"math"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/client"
)

// checkAcknowledged checks that the final state contains every acknowledged change. A created VM
// exists with its uid, unless a client may have deleted it. A deleted VM is gone or being deleted.
func (w *env) checkAcknowledged(v *cluster.State) {
	deletes := map[string]int64{} // the latest time at which a Delete may have taken effect
	for _, op := range w.clients.History {
		if op.Verb == client.Delete {
			end := op.Return
			if op.Unknown || end == 0 {
				end = math.MaxInt64
			}
			deletes[op.Name] = max(deletes[op.Name], end)
		}
	}
	w.checkSnapshotsKept(v)
	w.checkLabels(v)
	for _, op := range w.clients.History {
		if op.Error != nil || op.Return == 0 || op.VM == nil {
			continue
		}
		w.checks["acknowledged"]++
		if op.Revision > v.Revision() {
			w.FailRun("acknowledged is never lost", "%v: the state ends at %d", op, v.Revision())
		}
		switch vm := v.VMByUID(op.VM.Uid); {
		case op.Verb == client.Create && vm == nil && deletes[op.Name] < op.Call && !op.VM.Deleting:
			w.FailRun("acknowledged is never lost", "%v: it is missing, and was not deleted", op)
		case op.Verb == client.Delete && vm != nil && !vm.Deleting:
			w.FailRun("acknowledged is never lost", "%v: it is there and is not being deleted", op)
		}
	}
}

// checkSnapshotsKept checks that each acknowledged snapshot exists, unless a client may have deleted
// it or its host was removed.
func (w *env) checkSnapshotsKept(v *cluster.State) {
	drops := map[string]int64{}
	for _, op := range w.clients.History {
		if op.Verb == client.DeleteSnapshot {
			end := op.Return
			if op.Unknown || end == 0 {
				end = math.MaxInt64
			}
			drops[op.Name] = max(drops[op.Name], end)
		}
	}
	for _, op := range w.clients.History {
		p := op.Snapshot
		if op.Verb != client.CreateSnapshot && op.Verb != client.UploadArchive || op.Error != nil || op.Return == 0 ||
			p == nil || drops[op.Name] >= op.Call || v.Node(p.NodeId).GetHost() == nil {
			continue
		}
		w.checks["acknowledged"]++
		if now := v.Snapshot(p.Name); now.GetUid() != p.Uid {
			w.FailRun("acknowledged is never lost", "%v: the snapshot %s is missing, and was not deleted", op, p.Uid)
		}
	}
}
