package sim

import (
	"math/rand/v2"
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

// An Upload is the client's side of the transfer of an archive.
type Upload struct {
	Archive *archive
	// IsOpen reports whether the client still waits for the response.
	IsOpen func() bool
	// OnRecord is called with the record of the new snapshot, while the client waits.
	OnRecord func(*logv1.VMSnapshot)
	// Stamp gives a command the principal of the client, and a request id with a revision.
	Stamp func(cmd *logv1.Command, revision uint64)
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

// downloadArchive transfers a snapshot from its host through a server to a client, while isOpen
// holds. done gets the archive, or else the cause of the failure.
func (w *World) downloadArchive(server *Machine, p *logv1.VMSnapshot, r *rand.Rand, isOpen func() bool, done func(a *archive, err string)) {
	host, by := w.byID(p.NodeId), server.daemon
	if p.State != logv1.SnapshotState_SNAPSHOT_STATE_READY || host == nil || host.daemon == nil || by == nil || !w.canTransfer(by, host.daemon) ||
		!by.mayRequest(host, logv1.Purpose_PURPOSE_DISK, p.Uid) {
		done(nil, "it cannot be read")
		return
	}
	at := host.daemon
	var finish func()
	finish = func() {
		s := host.snapshots[p.Uid]
		switch {
		case !isOpen():
			return
		case w.anyPaused(by, at):
			w.runLater(int64(time.Second), finish)
			return
		case !w.canTransfer(by, at) || s == nil || !s.complete:
			done(nil, errTransferBroke)
			return
		}
		if _, cut := w.drawMishap("DownloadBreaks", host.asPlace(), w.mix.SnapshotFails, 0, 0); cut {
			done(nil, errTransferBroke)
			return
		}
		w.traceText(host, "an archive of snapshot "+p.Uid+" is made")
		w.countEvent("BackedUp")
		Emit(w, SnapshotDownloaded{host, s})
		done(&archive{*s, p.Spec, p.Hypervisor, p.Image.GetVersion()}, "")
	}
	w.runLater(uniformDelay(r, 50*time.Millisecond, 3*time.Second), finish)
}

// startUpload continues a client's BringBack after the snapshot record was created.
func (d *Daemon) startUpload(a *ask, p *logv1.VMSnapshot) {
	u := &upload{ask: a, server: d, record: p}
	d.uploads = append(d.uploads, u)
	if u.abortReason() == "" {
		a.upload.OnRecord(p)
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
	if u.server.m.daemon != u.server || !u.ask.upload.IsOpen() {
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
	w, m, from := u.server.m.w, u.host.m, u.ask.upload.Archive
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
	Emit(w, SnapshotUploaded{u.record.Uid, &from.savedVM})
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
	d := u.server
	u.ask.upload.Stamp(cmd, d.node.State().Revision())
	d.m.w.runInline(event{kind: evRequest, m: d.m, life: d.life, ref: &ask{
		server: d.m, rand: u.ask.rand, request: core.Request{Timeout: int64(attemptTimeout), Command: cmd}, onResponse: func(o outcome) {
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
	for _, p := range sortedValues(w.newest.snapshots) {
		if p.VmUid == "" && p.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING && !slices.ContainsFunc(w.machines, func(m *Machine) bool {
			return m.daemon != nil && slices.ContainsFunc(m.daemon.uploads, func(u *upload) bool { return u.record.Uid == p.Uid })
		}) {
			return p
		}
	}
	return nil
}
