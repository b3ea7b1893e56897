package client

import (
	"maps"
	"slices"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// downloadArchive finishes a DownloadArchive: the client downloads the snapshot that the server's response lists.
func (c *client) downloadArchive(server *world.Machine, view *cluster.State) {
	op := c.op
	attempt := c.attempt
	fail := func(code logv1.ErrorCode, why string) {
		refusal := &logv1.Error{Code: code, Message: why}
		c.finishOp(&core.Reply{Response: &logv1.Response{Revision: view.Revision(), Error: refusal}})
	}

	snapshot := view.Snapshot(SnapshotName(op.Name))
	if snapshot == nil {
		fail(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "there is no such snapshot")
		return
	}

	isOpen := func() bool { return c.op == op && c.attempt == attempt }
	c.w.DownloadArchive(server, snapshot, c.rand, isOpen, func(archive *world.Archive, why string) {
		if archive == nil {
			fail(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, why)
			return
		}
		c.pool.known.archives[op.Name] = archive
		c.finishOp(&core.Reply{View: view})
	})
}

// newUpload returns the upload of the current attempt, or nil if the operation has no archive.
func (c *client) newUpload() *world.Upload {
	op := c.op
	attempt := c.attempt
	if op.archive == nil {
		return nil
	}

	return &world.Upload{
		Archive: op.archive,
		Stamp:   c.stampRequest,
		IsOpen:  func() bool { return c.isCurrent(attempt) },
		OnRecord: func(snapshot *logv1.VMSnapshot) {
			op.uploadUID = snapshot.Uid
			c.checkUploadHost(op, snapshot)
		},
	}
}

// checkUploadHost fails the run if a snapshot is uploaded to another host than the chosen one.
func (c *client) checkUploadHost(op *Operation, snapshot *logv1.VMSnapshot) {
	if op.host == "" {
		return
	}
	isChosen := snapshot.Node == op.host || c.w.Newest.Nodes[snapshot.NodeId].GetName() == op.host
	if !isChosen {
		c.w.FailRun("a snapshot is brought to the host that was chosen", "%v: %s was chosen, and it is brought to %s",
			op, op.host, snapshot.Node)
	}
}

// isUploadReady reports whether the snapshot that op uploads is ready.
func (c *client) isUploadReady(op *Operation) bool {
	snapshot := c.w.Newest.Snapshots[SnapshotName(op.Name)]
	isOfUpload := op.uploadUID != "" && snapshot != nil && snapshot.Uid == op.uploadUID
	return isOfUpload && snapshot.State == logv1.SnapshotState_SNAPSHOT_STATE_READY
}

// addCommand returns the command that begins an upload. An empty host lets the cluster choose.
func addCommand(a *world.Archive, vm, host string) *logv1.Command {
	op := &logv1.AddSnapshotOp{Name: SnapshotName(vm), Vm: vm, Host: host}
	if a != nil {
		op.Spec = a.Spec
		op.Hypervisor = a.Hypervisor
		op.Version = a.HypervisorVersion
	}
	return &logv1.Command{Op: &logv1.Command_AddSnapshot{AddSnapshot: op}}
}

// deleteAbandoned deletes one abandoned upload every 5 s.
func (p *Pool) deleteAbandoned() {
	w := p.w
	if s := w.AbandonedUpload(); s != nil && p.cleaner.op == nil {
		w.CountEvent("Abandoned")
		p.cleaner.beginOp(&Operation{Verb: DeleteSnapshot, Name: s.Vm}, nil)
	}
	w.RunLater(cleanupInterval, p.deleteAbandoned)
}

// UploadArchives makes the operator upload all archives to a restored cluster.
func (p *Pool) UploadArchives() {
	w := p.w
	for _, vm := range slices.Sorted(maps.Keys(p.known.archives)) {
		op := p.Do(&Operation{Verb: UploadArchive, Name: "old-" + vm, archive: p.known.archives[vm]})
		if !w.IsOver() && op.succeeded() {
			w.CountEvent("UploadedAfterDisaster")
		}
	}
}

// HasArchives reports whether a client has downloaded a snapshot.
func (p *Pool) HasArchives() bool { return len(p.known.archives) > 0 }
