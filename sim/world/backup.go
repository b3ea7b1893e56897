package world

import (
	"math/rand/v2"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/mutants/mutant"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world/crashpoint"
)

// Archive is a client's backup of a VM snapshot, including memory. The archive survives the VM, the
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
type Archive struct {
	Snapshot          // the content and uid of the snapshot
	Spec              *blixardv1.VMSpec
	Hypervisor        blixardv1.Hypervisor
	HypervisorVersion string
}

// An Upload is the client's side of the transfer of an archive.
type Upload struct {
	Archive *Archive
	// IsOpen reports whether the client still waits for the response.
	IsOpen func() bool
	// OnRecord is called with the record of the new snapshot, while the client waits.
	OnRecord func(*logv1.VMSnapshot)
	// Stamp gives a command the principal of the client, and a request id with a revision.
	Stamp func(cmd *logv1.Command, revision uint64)
}

// upload is the transfer of an archive from a client through a server to a host.
type upload struct {
	request *Request
	server  *Daemon
	record  *logv1.VMSnapshot
	host    *Daemon   // nil until the host accepts the upload
	saved   *Snapshot // the host's copy
	stalls  int       // the seconds for which a daemon was paused
}

const errTransferBroke = "the transfer broke off"

// canTransfer reports whether two daemons are running and connected in both directions.
func (w *World) canTransfer(a, b *Daemon) bool {
	return a.Machine.Daemon == a && b.Machine.Daemon == b && w.Net.IsConnected(a.Machine.Index, b.Machine.Index)
}

// anyPaused reports whether any of the daemons is paused or suspended, which stalls a transfer.
func (w *World) anyPaused(of ...*Daemon) bool {
	return slices.ContainsFunc(of, func(d *Daemon) bool { return d.Machine.Daemon == d && (d.Paused || d.Machine.AsleepUntil > w.Now) })
}

// DownloadArchive transfers a snapshot from its host through a server to a client, while isOpen
// holds. done gets the archive, or else the cause of the failure.
func (w *World) DownloadArchive(server *Machine, p *logv1.VMSnapshot, r *rand.Rand, isOpen func() bool, done func(a *Archive, err string)) {
	host := w.ByID(p.NodeId)
	by := server.Daemon
	if p.State != logv1.SnapshotState_SNAPSHOT_STATE_READY || host == nil || host.Daemon == nil || by == nil || !w.canTransfer(by, host.Daemon) ||
		!by.mayRequest(host, logv1.Purpose_PURPOSE_DISK, p.Uid) {
		done(nil, "the snapshot cannot be read")
		return
	}
	at := host.Daemon
	var finish func()
	finish = func() {
		s := host.Snapshots[p.Uid]
		switch {
		case !isOpen():
			return
		case w.anyPaused(by, at):
			w.RunLater(int64(time.Second), finish)
			return
		case !w.canTransfer(by, at) || s == nil || !s.Complete:
			done(nil, errTransferBroke)
			return
		}
		if _, cut := w.DrawFailpoint("DownloadBreaks", host.Place(), w.Rates.SnapshotFails, 0, 0); cut {
			done(nil, errTransferBroke)
			return
		}
		w.TraceText(host, "an archive of snapshot "+p.Uid+" is made")
		w.CountEvent("SnapshotDownloaded")
		Emit(w, SnapshotDownloaded{host, s})
		done(&Archive{*s, p.Spec, p.Hypervisor, p.Image.GetVersion()}, "")
	}
	w.RunLater(chance.Uniform(r, 50*time.Millisecond, 3*time.Second), finish)
}

// startUpload continues a client's UploadArchive after the snapshot record was created.
func (d *Daemon) startUpload(a *Request, p *logv1.VMSnapshot) {
	u := &upload{request: a, server: d, record: p}
	d.Uploads = append(d.Uploads, u)
	if u.abortReason() == "" {
		a.Upload.OnRecord(p)
	}
	to, ready := d.Node.View().UploadTarget(p)
	switch {
	case ready != nil:
		d.Machine.w.CountEvent("UploadRepeated")
		u.sendResponse(&logv1.Response{Revision: ready.Revision, Result: &logv1.Response_Snapshot{Snapshot: ready}})
	case to == nil:
		u.sendRefusal("the upload is no longer expected")
	default:
		d.Machine.w.RunLater(chance.Uniform(d.Machine.Rand, time.Millisecond, 100*time.Millisecond), func() { u.startTransfer(to.Id) })
	}
}

// abortReason returns errTransferBroke if the server has crashed or the client has timed out, and
// otherwise "".
func (u *upload) abortReason() string {
	if u.server.Machine.Daemon != u.server || !u.request.Upload.IsOpen() {
		return errTransferBroke
	}
	return ""
}

// stallSeconds is how long a host waits for the next part of an upload, as in package hostapi.
const stallSeconds = 120

// stall calls retry in a second. After stallSeconds, a running host discards what it has got, and the upload is abandoned.
func (u *upload) stall(retry func()) {
	w := u.server.Machine.w
	u.stalls++
	if u.stalls < stallSeconds || (u.host != nil && w.anyPaused(u.host)) {
		w.RunLater(int64(time.Second), retry)
		return
	}
	if u.host != nil && u.host.Machine.Daemon == u.host && u.host.Machine.Snapshots[u.record.Uid] == u.saved {
		delete(u.host.Machine.Snapshots, u.record.Uid)
	}
	u.server.Uploads = slices.DeleteFunc(u.server.Uploads, func(o *upload) bool { return o == u })
}

// startTransfer asks the host with an id to accept the upload.
func (u *upload) startTransfer(id uint64) {
	w := u.server.Machine.w
	m := w.ByID(id)
	if w.anyPaused(u.server) {
		u.stall(func() { u.startTransfer(id) })
		return
	}
	why := u.abortReason()
	switch {
	case why != "":
	case m == nil || m.Daemon == nil || !w.canTransfer(u.server, m.Daemon):
		why = "the host cannot be reached"
	case !u.server.mayRequest(m, logv1.Purpose_PURPOSE_DISK, u.record.Uid):
		why = "the server has no ticket"
	case m.Snapshots[u.record.Uid] != nil:
		why = "the snapshot is here already, or is just coming"
	case m.Daemon.keepList != nil && !m.Daemon.keepList.Wants(u.record.Uid):
		why = errCanceled
	default:
		if _, full := w.DrawFailpoint("UploadFull", m.Place(), w.Rates.SnapshotFails, 0, 0); full {
			why = "the disk is full"
		}
	}
	if why != "" {
		u.abortUpload(why)
		return
	}
	u.host = m.Daemon
	u.saved = &Snapshot{UID: u.record.Uid}
	m.Snapshots[u.record.Uid] = u.saved
	w.RunLater(chance.Uniform(m.Rand, 50*time.Millisecond, 5*time.Second), u.finishTransfer)
}

// finishTransfer completes or discards the host's copy, and records the result in the cluster.
func (u *upload) finishTransfer() {
	w := u.server.Machine.w
	m := u.host.Machine
	from := u.request.Upload.Archive
	if w.anyPaused(u.server, u.host) {
		u.stall(u.finishTransfer)
		return
	}
	here := m.Daemon == u.host
	if here && m.crashesAt(crashpoint.Uploaded.Before) {
		here = false
	}
	_, broke := w.DrawFailpoint("UploadBreaks", m.Place(), w.Rates.SnapshotFails, 0, 0)
	why := u.abortReason()
	switch {
	case why != "":
	case broke || !w.canTransfer(u.server, u.host):
		why = errTransferBroke
	case m.Snapshots[u.record.Uid] != u.saved || (u.host.keepList != nil && !u.host.keepList.Wants(u.record.Uid)):
		why = errCanceled
	}
	switch {
	case why == errTransferBroke && here && mutant.On("UploadCutShort"):
		u.saved.Complete = true
		u.saved.Memory = from.Memory
	case why != "":
		if here && m.Snapshots[u.record.Uid] == u.saved {
			delete(m.Snapshots, u.record.Uid)
		}
		u.abortUpload(why)
		return
	default:
		u.saved.Complete = true
		u.saved.Memory = from.Memory
		u.saved.Disk = from.Disk
		u.saved.memoryMiB = from.memoryMiB
	}
	Emit(w, SnapshotUploaded{u.record.Uid, &from.Snapshot})
	w.TraceText(m, "snapshot "+u.record.Uid+" has come")
	w.CountEvent("SnapshotUploaded")
	if m.crashesAt(crashpoint.Uploaded.After) {
		u.abortUpload("the host cannot be reached")
		return
	}
	if u.server.Machine.crashesAt(crashpoint.SnapshotAdded.Before) {
		return
	}
	op := &logv1.SnapshotAddedOp{Name: u.record.Name, Uid: u.record.Uid, Image: u.saved.toImage()}
	u.submitCommand(&logv1.Command{Op: &logv1.Command_SnapshotAdded{SnapshotAdded: op}}, func(r *logv1.Response) {
		if r.GetSnapshot() == nil {
			u.abortUpload("the snapshot may or may not be ready")
			return
		}
		u.sendResponse(r)
	})
	u.server.Machine.crashesAt(crashpoint.SnapshotAdded.After)
}

// submitCommand submits a command on the client's behalf. The callback gets nil if the outcome is
// unknown.
func (u *upload) submitCommand(cmd *logv1.Command, then func(*logv1.Response)) {
	d := u.server
	u.request.Upload.Stamp(cmd, d.Node.State().Revision())
	d.Machine.w.runInline(queued{kind: evRequest, m: d.Machine, owner: d.PID, ref: &Request{
		Server: d.Machine, Rand: u.request.Rand, Input: core.Request{Timeout: int64(AttemptTimeout), Command: cmd}, OnResponse: func(o Response) {
			switch {
			case d.Machine.Daemon != d:
			case o.Reply == nil:
				then(nil)
			default:
				then(o.Reply.Response)
			}
		},
	}})
}

// abortUpload deletes the record and fails the request, unless the snapshot is ready after all.
func (u *upload) abortUpload(why string) {
	op := &logv1.DeleteSnapshotOp{Name: u.record.Name, Uid: u.record.Uid}
	u.submitCommand(&logv1.Command{Op: &logv1.Command_DeleteSnapshot{DeleteSnapshot: op}}, func(r *logv1.Response) {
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
	d := u.server
	w := u.server.Machine.w
	d.Uploads = slices.DeleteFunc(d.Uploads, func(o *upload) bool { return o == u })
	if _, lost := w.DrawFailpoint("AnswerLost", d.Machine.Place(), w.Rates.SnapshotFails, 0, 0); lost {
		w.sendResponse(u.request, nil)
		return
	}
	w.sendResponse(u.request, &core.Reply{Response: r})
}

// AbandonedUpload returns an uploaded snapshot that is incomplete and has no server working on it,
// or nil.
func (w *World) AbandonedUpload() *logv1.VMSnapshot {
	for _, p := range SortedValues(w.Newest.Snapshots) {
		if p.VmUid == "" && p.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING && !slices.ContainsFunc(w.Machines, func(m *Machine) bool {
			return m.Daemon != nil && slices.ContainsFunc(m.Daemon.Uploads, func(u *upload) bool { return u.record.Uid == p.Uid })
		}) {
			return p
		}
	}
	return nil
}
