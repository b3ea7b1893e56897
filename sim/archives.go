package sim

import (
	"maps"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// downloadArchive finishes a BackUp: the client downloads the snapshot that the server's response lists.
func (c *client) downloadArchive(server *Machine, view *cluster.State) {
	op, attempt := c.op, c.attempt
	fail := func(code logv1.ErrorCode, why string) {
		c.finishOp(&core.Reply{Response: &logv1.Response{Revision: view.Revision(), Error: &logv1.Error{Code: code, Message: why}}})
	}
	p := view.Snapshot(snapshotName(op.Name))
	if p == nil {
		fail(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "there is no such snapshot")
		return
	}
	c.w.downloadArchive(server, p, c.rand, func() bool { return c.op == op && c.attempt == attempt }, func(a *archive, err string) {
		if a == nil {
			fail(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, err)
			return
		}
		c.pool.hearsay.archives[op.Name] = a
		c.finishOp(&core.Reply{View: view})
	})
}

// newUpload returns the upload of the current attempt, or nil if the operation has no archive.
func (c *client) newUpload() *Upload {
	op, attempt := c.op, c.attempt
	if op.archive == nil {
		return nil
	}
	return &Upload{
		Archive: op.archive, Stamp: c.stampRequest,
		IsOpen: func() bool { return c.op != nil && c.attempt == attempt },
		OnRecord: func(p *logv1.VMSnapshot) {
			if op.uploadUID = p.Uid; op.host != "" && p.Node != op.host && c.w.newest.nodes[p.NodeId].GetName() != op.host {
				c.w.failRun("a snapshot is brought to the host that was chosen", "%v: %s was chosen, and it is brought to %s", op, op.host, p.Node)
			}
		},
	}
}

// isUploadReady reports whether the snapshot that op uploads is ready.
func (c *client) isUploadReady(op *Operation) bool {
	p := c.w.newest.snapshots[snapshotName(op.Name)]
	return op.uploadUID != "" && p.GetUid() == op.uploadUID && p.State == logv1.SnapshotState_SNAPSHOT_STATE_READY
}

// addCommand returns the command that begins an upload. An empty host lets the cluster choose.
func addCommand(a *archive, vm, host string) *logv1.Command {
	op := &logv1.AddSnapshotOp{Name: snapshotName(vm), Vm: vm, Host: host}
	if a != nil {
		op.Spec, op.Hypervisor, op.Version = a.spec, a.hypervisor, a.hypervisorVersion
	}
	return &logv1.Command{Op: &logv1.Command_AddSnapshot{AddSnapshot: op}}
}

// deleteAbandoned deletes one abandoned upload every 5 s.
func (p *Pool) deleteAbandoned() {
	w := p.w
	if s := w.abandonedUpload(); s != nil && p.tidier.op == nil {
		w.countEvent("Abandoned")
		p.tidier.beginOp(&Operation{Verb: DropSnapshot, Name: s.Vm}, nil)
	}
	w.runLater(int64(5*time.Second), p.deleteAbandoned)
}

// uploadArchives makes the operator upload all archives to a restored cluster.
func (p *Pool) uploadArchives() {
	w := p.w
	for _, vm := range slices.Sorted(maps.Keys(p.hearsay.archives)) {
		op := p.Do(&Operation{Verb: BringBack, Name: "old-" + vm, archive: p.hearsay.archives[vm]})
		if !w.isOver() && !op.Unknown && op.Error == nil {
			w.countEvent("BroughtAfterDisaster")
		}
	}
}

// HasArchives reports whether a client has downloaded a snapshot.
func (p *Pool) HasArchives() bool { return len(p.hearsay.archives) > 0 }
