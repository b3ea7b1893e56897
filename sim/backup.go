package sim

import (
	"maps"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/mutant"
)

// archive is a client's backup of a VM snapshot, including memory. The archive survives the VM, the
// snapshot, the host and the cluster. Uploading it creates a snapshot without a VM, from which VMs
// can be cloned.
//
// This file mirrors package rpc. A server creates the record, copies the data to the chosen host,
// and marks the snapshot as ready. If the copy fails, the server deletes the record. A retry
// continues according to cluster.UploadTarget.
//
// Possible faults:
//   - A transfer is slow, breaks (DownloadBreaks, UploadBreaks) or fills the disk (UploadFull). The
//     receiver discards partial data.
//   - The daemon at either end crashes. The record of a crashed server stays listed until a user
//     deletes it.
//   - The final response is lost (AnswerLost).
type archive struct {
	savedVM           // the content and uid of the snapshot
	spec              *logv1.VMSpec
	hypervisor        logv1.Hypervisor
	hypervisorVersion string
}

// upload is the transfer of an archive from a client through a server to a host.
type upload struct {
	ask    *ask
	server *Daemon
	record *logv1.VMSnapshot
	host   *Daemon  // nil until the host accepts the upload
	saved  *savedVM // the host's copy
}

const errTransferBroke = "it broke off"

// canTransfer reports whether two daemons are running and connected in both directions.
func (w *World) canTransfer(a, b *Daemon) bool {
	return a.m.daemon == a && b.m.daemon == b && w.net.cut[link{a.m.Index, b.m.Index}] == 0 && w.net.cut[link{b.m.Index, a.m.Index}] == 0
}

// anyPaused reports whether any of the daemons is paused or suspended, which stalls a transfer.
func (w *World) anyPaused(of ...*Daemon) bool {
	return slices.ContainsFunc(of, func(d *Daemon) bool { return d.m.daemon == d && (d.paused || d.m.asleepUntil > w.now) })
}

// downloadArchive finishes a BackUp: the client downloads the snapshot that the server's response
// lists.
func (c *client) downloadArchive(o *outcome) {
	w, op, view, attempt := c.w, c.op, o.reply.View, c.attempt
	ends := func(code logv1.ErrorCode, why string) {
		c.finishOp(&core.Reply{Response: &logv1.Response{Revision: view.Revision(), Error: &logv1.Error{Code: code, Message: why}}})
	}
	p := view.Snapshot(snapshotName(op.Name))
	if p == nil {
		ends(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "there is no such snapshot")
		return
	}
	host := w.byID(p.NodeId)
	if by := o.ask.server.daemon; p.State != logv1.SnapshotState_SNAPSHOT_STATE_READY || host == nil || host.daemon == nil || by == nil || !w.canTransfer(by, host.daemon) ||
		!by.mayRequest(host, logv1.Purpose_PURPOSE_DISK, p.Uid) {
		ends(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "it cannot be read")
		return
	}
	by, at := o.ask.server.daemon, host.daemon
	var come func()
	come = func() {
		s := host.snapshots[p.Uid]
		switch {
		case c.op != op || c.attempt != attempt: // the client has timed out
			return
		case w.anyPaused(by, at):
			w.runLater(int64(time.Second), come)
			return
		case !w.canTransfer(by, at) || s == nil || !s.complete:
			ends(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, errTransferBroke)
			return
		}
		if _, cut := w.drawMishap("DownloadBreaks", host.asPlace(), w.mix.SnapshotFails, 0, 0); cut {
			ends(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, errTransferBroke)
			return
		}
		a := &archive{*s, p.Spec, p.Hypervisor, p.Image.GetVersion()}
		w.traceText(host, "an archive of snapshot "+p.Uid+" is made")
		w.countEvent("BackedUp")
		w.judges.snapshots.onBackup(w, host, a)
		w.hearsay.archives[op.Name] = a
		c.finishOp(&core.Reply{View: view})
	}
	w.runLater(uniformDelay(c.rand, 50*time.Millisecond, 3*time.Second), come)
}

// addCommand returns the command that begins an upload. An empty host lets the cluster choose.
func (a *archive) addCommand(vm, host string) *logv1.Command {
	op := &logv1.AddSnapshotOp{Name: snapshotName(vm), Vm: vm, Host: host}
	if a != nil {
		op.Spec, op.Hypervisor, op.Version = a.spec, a.hypervisor, a.hypervisorVersion
	}
	return &logv1.Command{Op: &logv1.Command_AddSnapshot{AddSnapshot: op}}
}

// startUpload continues a client's BringBack after the snapshot record was created.
func (d *Daemon) startUpload(a *ask, p *logv1.VMSnapshot) {
	u := &upload{ask: a, server: d, record: p}
	d.uploads = append(d.uploads, u)
	if u.abortReason() == "" {
		a.client.op.uploadUID = p.Uid
	}
	if op := a.client.op; u.abortReason() == "" && op.host != "" && p.Node != op.host && d.m.w.judges.newest.nodes[p.NodeId].GetName() != op.host {
		d.m.w.failRun("a snapshot is brought to the host that was chosen", "%v: %s was chosen, and it is brought to %s", op, op.host, p.Node)
	}
	to, ready := d.node.View().UploadTarget(p)
	switch {
	case ready != nil:
		d.m.w.countEvent("BroughtBefore")
		u.sendResponse(&logv1.Response{Revision: ready.Revision, Result: &logv1.Response_Snapshot{Snapshot: ready}})
	case to == nil:
		u.sendRefusal("nobody waits for it any more")
	default:
		d.m.w.runLater(uniformDelay(d.m.rand, time.Millisecond, 100*time.Millisecond), func() { u.startTransfer(to.Id) })
	}
}

// abortReason returns errTransferBroke if the server has crashed or the client has timed out, and
// otherwise "".
func (u *upload) abortReason() string {
	c := u.ask.client
	if u.server.m.daemon != u.server || c.op == nil || c.attempt != u.ask.attempt {
		return errTransferBroke
	}
	return ""
}

// startTransfer asks the host with an id to accept the upload.
func (u *upload) startTransfer(id uint64) {
	w := u.server.m.w
	m := w.byID(id)
	if w.anyPaused(u.server) {
		w.runLater(int64(time.Second), func() { u.startTransfer(id) })
		return
	}
	why := u.abortReason()
	switch {
	case why != "":
	case m == nil || m.daemon == nil || !w.canTransfer(u.server, m.daemon):
		why = "its host cannot be reached"
	case !u.server.mayRequest(m, logv1.Purpose_PURPOSE_DISK, u.record.Uid):
		why = "the server has no ticket"
	case m.snapshots[u.record.Uid] != nil:
		why = "the snapshot is here already, or is just coming"
	case m.daemon.keepList != nil && !m.daemon.keepList.Wants(u.record.Uid):
		why = errOvertaken
	default:
		if _, full := w.drawMishap("UploadFull", m.asPlace(), w.mix.SnapshotFails, 0, 0); full {
			why = "the disk is full"
		}
	}
	if why != "" {
		u.abortUpload(why)
		return
	}
	u.host, u.saved = m.daemon, &savedVM{uid: u.record.Uid}
	m.snapshots[u.record.Uid] = u.saved
	w.runLater(uniformDelay(m.rand, 50*time.Millisecond, 5*time.Second), u.finishTransfer)
}

// finishTransfer completes or discards the host's copy, and records the result in the cluster.
func (u *upload) finishTransfer() {
	w, m, from := u.server.m.w, u.host.m, u.ask.archive
	if w.anyPaused(u.server, u.host) {
		w.runLater(int64(time.Second), u.finishTransfer)
		return
	}
	here := m.daemon == u.host
	if here && m.crashesAt(pointBrought.before) {
		here = false
	}
	_, broke := w.drawMishap("UploadBreaks", m.asPlace(), w.mix.SnapshotFails, 0, 0)
	why := u.abortReason()
	switch {
	case why != "":
	case broke || !w.canTransfer(u.server, u.host):
		why = errTransferBroke
	case m.snapshots[u.record.Uid] != u.saved || u.host.keepList != nil && !u.host.keepList.Wants(u.record.Uid):
		why = errOvertaken
	}
	switch {
	case why == errTransferBroke && here && mutant.On("UploadCutShort"):
		why, u.saved.complete, u.saved.memory = "", true, from.memory
	case why != "":
		if here && m.snapshots[u.record.Uid] == u.saved && !mutant.On("UploadStays") {
			delete(m.snapshots, u.record.Uid)
		}
		u.abortUpload(why)
		return
	default:
		u.saved.complete, u.saved.memory, u.saved.disk, u.saved.memoryMiB = true, from.memory, from.disk, from.memoryMiB
	}
	w.judges.snapshots.contents[u.record.Uid] = content{from.memory, from.disk}
	w.traceText(m, "snapshot "+u.record.Uid+" has come")
	w.countEvent("Brought")
	if m.crashesAt(pointBrought.after) {
		u.abortUpload("its host cannot be reached")
		return
	}
	if u.server.m.crashesAt(pointAdded.before) {
		return
	}
	u.submitCommand(&logv1.Command{Op: &logv1.Command_SnapshotAdded{SnapshotAdded: &logv1.SnapshotAddedOp{Name: u.record.Name, Uid: u.record.Uid, Image: u.saved.toImage()}}}, func(r *logv1.Response) {
		if r.GetSnapshot() == nil {
			u.abortUpload("nobody knows whether it is ready")
			return
		}
		u.sendResponse(r)
	})
	u.server.m.crashesAt(pointAdded.after)
}

// submitCommand submits a command on the client's behalf. The callback gets nil if the outcome is
// unknown.
func (u *upload) submitCommand(cmd *logv1.Command, then func(*logv1.Response)) {
	d, c := u.server, u.ask.client
	c.stampRequest(cmd, d.node.State().Revision())
	d.m.w.runInline(event{kind: evRequest, m: d.m, life: d.life, ref: &ask{
		client: c, server: d.m, request: core.Request{Timeout: int64(attemptTimeout), Command: cmd}, onResponse: func(o *outcome) {
			switch {
			case d.m.daemon != d:
			case o.reply == nil:
				then(nil)
			default:
				then(o.reply.Response)
			}
		},
	}})
}

// abortUpload deletes the record and fails the request, unless the snapshot is ready after all.
func (u *upload) abortUpload(why string) {
	u.submitCommand(&logv1.Command{Op: &logv1.Command_DeleteSnapshot{DeleteSnapshot: &logv1.DeleteSnapshotOp{Name: u.record.Name, Uid: u.record.Uid}}}, func(r *logv1.Response) {
		if r.GetSnapshot().GetState() == logv1.SnapshotState_SNAPSHOT_STATE_READY {
			u.sendResponse(r)
			return
		}
		u.sendRefusal(why)
	})
}

func (u *upload) sendRefusal(why string) {
	u.sendResponse(&logv1.Response{Error: &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, Message: why}})
}

func (u *upload) sendResponse(r *logv1.Response) {
	d, w := u.server, u.server.m.w
	d.uploads = slices.DeleteFunc(d.uploads, func(o *upload) bool { return o == u })
	if _, lost := w.drawMishap("AnswerLost", d.m.asPlace(), w.mix.SnapshotFails, 0, 0); lost {
		w.sendResponse(u.ask, nil)
		return
	}
	w.sendResponse(u.ask, &core.Reply{Response: r})
}

// abandonedUpload returns an uploaded snapshot that is incomplete and has no server working on it,
// or nil.
func (w *World) abandonedUpload() *logv1.VMSnapshot {
	for _, p := range sortedValues(w.judges.newest.snapshots) {
		if p.VmUid == "" && p.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING && !slices.ContainsFunc(w.machines, func(m *Machine) bool {
			return m.daemon != nil && slices.ContainsFunc(m.daemon.uploads, func(u *upload) bool { return u.record.Uid == p.Uid })
		}) {
			return p
		}
	}
	return nil
}

// deleteAbandoned deletes one abandoned upload every 5 s.
func (w *World) deleteAbandoned() {
	if p := w.abandonedUpload(); p != nil && w.tidier.op == nil {
		w.countEvent("Abandoned")
		w.tidier.beginOp(&Operation{Verb: DropSnapshot, Name: p.Vm}, nil)
	}
	w.runLater(int64(5*time.Second), w.deleteAbandoned)
}

// uploadArchives makes the operator upload all archives to a restored cluster.
func (w *World) uploadArchives() {
	if len(w.hearsay.archives) > 0 {
		w.RunUntil(2*time.Minute, w.isFormed)
	}
	for _, vm := range slices.Sorted(maps.Keys(w.hearsay.archives)) {
		op := w.Do(&Operation{Verb: BringBack, Name: "old-" + vm, archive: w.hearsay.archives[vm]})
		if !w.isOver() && !op.Unknown && op.Error == nil {
			w.countEvent("BroughtAfterDisaster")
		}
	}
}
