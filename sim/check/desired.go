package check

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/exemption"
	"github.com/blixard/blixard/sim/world/newest"
)

// The promises about the requests of users.
const (
	ChangesOnRequest     = "the desired state changes only on request"
	RestoresDesiredState = "a restore keeps the desired state of its backup"
)

// desiredStateChecker compares the records with the requests. Other checkers read from the records what users have requested,
// such as whether a VM should run, or whether its disks may be deleted. So they rely on these rules:
//   - A field changes only in an entry whose request is about it, and then has the requested value.
//   - A client gets the answer that the log has.
//   - A restored cluster has the fields of its backup.
type desiredStateChecker struct {
	answers map[string]*logv1.Response // the first one, by principal and request id
	saved   newest.Records             // from a restore until its first state
}

func (ck *desiredStateChecker) subscribe(w *env) {
	w.eachGeneration(func() { ck.answers = map[string]*logv1.Response{} })
	on(w, func(e world.EntryApplied) { ck.onEntry(w, e.Changes) })
	on(w, func(e client.OperationEnded) { ck.checkAnswer(w, e.Operation) })

	on(w, func(world.RestoreBegun) { ck.saved = w.Saved })
	w.onGap(func(state *cluster.State) {
		checkRestoredDesiredState(w.World, ck.saved, newest.RecordsOf(state))
		ck.saved = nil
	})
}

func (ck *desiredStateChecker) onEntry(w *env, changes []cluster.Change) {
	w.checks["desired"]++
	checkDesiredState(w.World, w.before, changes, w.access.acceptedCommand(changes))
	checkSaved(w, w.access.acceptedCommand(changes))

	if cmd, resp := w.requestOf(changes); cmd != nil && ck.answers[requestKey(cmd)] == nil {
		ck.answers[requestKey(cmd)] = resp
	}
}

// checkAnswer checks that an operation has ended with the first answer in the log.
func (ck *desiredStateChecker) checkAnswer(w *env, op *client.Operation) {
	want := ck.answers[op.Key]
	if want == nil || op.Unknown {
		return
	}

	isSame := op.Revision == want.Revision &&
		op.Error.GetReason() == want.Error.GetReason() &&
		op.VM.GetUid() == want.GetVm().GetUid()
	if !isSame {
		w.FailRun("a retry gets the first answer", "%v, and the log has %v", op, want)
	}
}

// sessionLife is how long a session lasts without a renewal.
const sessionLife = uint64(20 * time.Second)

// desiredStateEntry is a log entry with the records before it. cmd and op are nil unless it has accepted a request.
type desiredStateEntry struct {
	w      *world.World
	before newest.Records
	after  *newest.State
	cmd    *logv1.Command
	op     proto.Message
}

// checkDesiredState checks the changes of the newest entry. cmd is the request that the entry has accepted, or nil.
func checkDesiredState(w *world.World, before newest.Records, changes []cluster.Change, cmd *logv1.Command) {
	e := desiredStateEntry{w: w, before: before, after: &w.Newest, cmd: cmd, op: newest.OpOf(cmd)}
	for i, change := range changes {
		old := before.Get(change.Key)
		if old == nil || isChangedAgain(changes, i) {
			continue
		}

		field := e.wrongField(old, change.Record)
		if field == "" {
			field = e.wrongTags(old, change.Record)
		}
		if field != "" {
			w.FailRun(ChangesOnRequest, "index %d: %s of %q\nrequest: %v\nbefore: %v\nafter: %v",
				change.Index, field, change.Key, e.op, old, change.Record)
		}
	}
}

// wrongField names a field of a record that does not follow from the request, or returns "". after is nil for a deletion.
func (e desiredStateEntry) wrongField(before, after proto.Message) string {
	switch old := before.(type) {
	case *logv1.VM:
		now, _ := after.(*logv1.VM)
		return e.wrongInVM(old, now)
	case *logv1.Node:
		now, _ := after.(*logv1.Node)
		return e.wrongInNode(old, now)
	case *logv1.Meta:
		return e.wrongInSettings(old.Settings, after.(*logv1.Meta).Settings)
	case *logv1.Session:
		now, _ := after.(*logv1.Session)
		return e.wrongInSession(old, now)
	case *logv1.VMSnapshot:
		now, _ := after.(*logv1.VMSnapshot)
		return e.wrongInSnapshot(old, now)
	case *logv1.ClusterVolume:
		now, _ := after.(*logv1.ClusterVolume)
		changesCopyCount := now != nil && now.Spec.CopyCount != old.Spec.CopyCount
		if changesCopyCount && !e.hasAcceptedRequest() {
			return "the number of copies"
		}
	case *logv1.ClusterNetwork:
		now, _ := after.(*logv1.ClusterNetwork)
		changesSpec := !logv1.Equal(old.Spec, now.GetSpec())
		if changesSpec && !e.isAbout(logv1.Kind_KIND_NETWORK, old.Name) {
			return "the spec"
		}
	case *logv1.FloatingAddress:
		isDeleted := after == nil
		isRequested := e.cmd.GetDeleteFloatingAddress().GetAddress() == old.Address
		if isDeleted && !isRequested {
			return "the deletion"
		}
	}
	return ""
}

// hasAcceptedRequest reports whether the entry has accepted any request.
func (e desiredStateEntry) hasAcceptedRequest() bool { return e.cmd != nil }

// isAbout reports whether the entry has accepted a request about a resource.
func (e desiredStateEntry) isAbout(kind logv1.Kind, name string) bool {
	subjectKind, subjectName := record.SubjectOf(e.cmd)
	return subjectKind == kind && subjectName == name
}

func (e desiredStateEntry) wrongInSettings(old, now *logv1.Settings) string {
	if old == now {
		return ""
	}

	requested := e.cmd.GetSetSettings().GetSettings()
	want := proto.CloneOf(old)
	want.RenewMs, want.KillMs = newest.TimesForLease(old, requested.GetLeaseMs())
	proto.Merge(want, requested)
	if !logv1.Equal(want, now) {
		return "the settings"
	}
	return ""
}

func (e desiredStateEntry) wrongInSession(old, now *logv1.Session) string {
	loggedTime := e.after.Meta.LoggedTime
	if op := e.cmd.GetSessionOp(); op.GetId() == old.Id {
		if !op.End && now.GetDeadline() != loggedTime+sessionLife {
			return "the renewal"
		}
		return ""
	}

	// New settings end the round of backups that is under way.
	changesBackups := e.cmd.GetEnableBackups() != nil || e.cmd.GetDisableBackups() != nil
	if changesBackups && old.Lock == backup.Lock {
		return ""
	}

	// Without a request, a session ends only at its deadline.
	ends := !old.Ended && (now == nil || now.Ended)
	if ends && loggedTime < old.Deadline {
		return "the end"
	}
	return ""
}

func (e desiredStateEntry) wrongInSnapshot(old, now *logv1.VMSnapshot) string {
	const deleting = logv1.SnapshotState_SNAPSHOT_STATE_DELETING
	if now != nil && now.State != deleting {
		return ""
	}

	isRequested := e.cmd.GetDeleteSnapshot().GetName() == old.Name
	isJustified := old.State == deleting || isRequested || isSessionItem(e.before, old.Uid)

	// A removed server keeps its record, without the host, until Raft has dropped it.
	hasHostLeft := e.isLost(old.NodeId) || e.after.Nodes[old.NodeId].GetHost() == nil
	if !isJustified && !e.w.Excuses(exemption.SnapshotOfRemovedHost, hasHostLeft) {
		return "the deletion"
	}
	return ""
}

// isSessionItem reports whether a session has created the resource with a uid.
func isSessionItem(records newest.Records, uid string) bool {
	return newest.Any(records, func(s *logv1.Session) bool {
		return slices.ContainsFunc(s.Items, func(i *logv1.SessionItem) bool { return i.Uid == uid })
	})
}

// endsTemporaryVM reports whether a VM is from a temporary restore whose session is over.
func (e desiredStateEntry) endsTemporaryVM(vm *logv1.VM) bool {
	isVM := func(item *logv1.SessionItem) bool { return item.Vm != "" && item.Uid == vm.Uid }
	return newest.Any(e.before, func(s *logv1.Session) bool { return slices.ContainsFunc(s.Items, isVM) && mayEnd(s, e.after, e.cmd) })
}

// opAboutVM returns the operation that the entry has accepted for a VM, or nil.
func (e desiredStateEntry) opAboutVM(vm *logv1.VM) proto.Message {
	restored := e.before.Snapshot(e.cmd.GetRestoreSnapshot().GetName())
	if e.isAbout(logv1.Kind_KIND_VM, vm.Name) || restored.GetVmUid() == vm.Uid || restoreOf(e.cmd, vm.Name) != nil {
		return e.op
	}
	return nil
}

func (e desiredStateEntry) wrongInVM(old, now *logv1.VM) string {
	op := e.opAboutVM(old)
	deletion, _ := op.(*logv1.DeleteVMOp)
	isGone := now.GetUid() != old.Uid
	isDeleted := isGone || now.Deleting
	mustBeDeleted := old.Deleting || deletion != nil

	switch {
	case isDeleted && !mustBeDeleted && old.Spec.DeleteAfterEnd: // the cluster deletes such a VM by itself
		return ""
	case isDeleted && !mustBeDeleted && e.endsTemporaryVM(old):
		return ""
	case isDeleted != mustBeDeleted:
		return "the deletion"
	case isGone:
		return ""
	}

	// Only the first request for the deletion can keep the disks.
	keepsDisks := old.KeepDisks || (!old.Deleting && deletion.GetKeepDisks())
	if now.KeepDisks != keepsDisks {
		return "keep_disks"
	}
	deletesVolumes := old.DeleteVolumes || deletion.GetVolumes()
	if now.DeleteVolumes != deletesVolumes {
		return "delete_volumes"
	}
	return cmp.Or(e.wrongInContainers(op, old, now), e.wrongInRunOrSpec(op, old, now))
}

// wrongInRunOrSpec compares the run, the pause and the spec of a VM with the operation about it, which may be nil.
func (e desiredStateEntry) wrongInRunOrSpec(op proto.Message, old, now *logv1.VM) string {
	switch op := op.(type) {
	case *logv1.PowerOp:
		// A request for a container leaves a VM alone that keeps running.
		isUp := old.Run && !record.HasEnded(old) && len(e.after.MissingDisks(old)) == 0
		if op.Container != "" && isUp && now.Run {
			break
		}
		ignoresRestart := restartsWholeVM(op) && now.RunGeneration == old.RunGeneration
		isPlainStart := op.Run && !restartsWholeVM(op)
		if ignoresRestart || (isPlainStart && now.Paused != old.Paused) {
			return "the run"
		}
		return ""
	case *logv1.PauseOp, *logv1.DeleteVMOp, *logv1.RestoreSnapshotOp: // these may change the run and the pause
		return ""
	case *logv1.UpdateVMOp, *logv1.RollbackVMOp, *logv1.BuildVMOp, *logv1.RestoreBackupOp: // updatesChecker checks the new spec
	default:
		written := old.WrittenSpec
		if old.FallbackKernel != nil && now.FallbackKernel == nil { // a plain spec names the kernel, which kernelsChecker checks
			written = withKernelOf(written, now.WrittenSpec)
		}
		if now.SpecGeneration != old.SpecGeneration || !isSameMessage(now.WrittenSpec, written) {
			return "the spec"
		}
	}

	isStopped := old.Run && !now.Run
	switch {
	case isStopped && e.hasLostData(old):
		e.w.Excuse(exemption.StopWithLostHost)
		return ""
	case now.Run != old.Run, now.RunGeneration != old.RunGeneration:
		return "the run"
	case now.Paused != old.Paused:
		return "the pause"
	}
	return ""
}

func (e desiredStateEntry) isLost(node uint64) bool {
	return node != 0 && (e.after.Nodes[node] == nil || e.after.Nodes[node].Lost)
}

// hasLostData reports whether a host with a VM, or with one of its volumes, was removed as lost. The VM is then stopped.
func (e desiredStateEntry) hasLostData(vm *logv1.VM) bool {
	for _, hold := range vm.Volumes {
		if e.isLost(e.before.Volume(hold.Volume).GetNodeId()) {
			return true
		}
	}
	return e.isLost(vm.Placement.GetNodeId())
}

func (e desiredStateEntry) wrongInNode(old, now *logv1.Node) string {
	var op proto.Message
	if e.isAbout(logv1.Kind_KIND_NODE, old.Name) {
		op = e.op
	}
	isMarkedOff := now.GetHost().GetOff() && !old.Host.GetOff()

	// What the request does not set must stay.
	wantCordoned := old.Cordoned
	wantDrain := old.Drain
	isOffConfirmed := false
	switch op := op.(type) {
	case *logv1.RemoveNodeOp:
		if isMarkedOff && !op.Off {
			return "the confirmation"
		}
		return ""
	case *logv1.ConfirmOffOp:
		isOffConfirmed = true
	case *logv1.CordonOp:
		wantCordoned = op.Cordoned
		if !op.Cordoned {
			wantDrain = nil
		}
	case *logv1.DrainOp:
		wantCordoned = true
		wantDrain = &logv1.Drain{
			Parallel:  cmp.Or(op.Parallel, now.Drain.GetParallel()),
			StopLocal: op.StopLocal || old.Drain.GetStopLocal(),
			LiveOnly:  op.LiveOnly,
		}
	}

	wasRemovedEarlier := old.Lost || old.Server == logv1.ServerState_SERVER_STATE_LEAVING
	switch {
	case now == nil && wasRemovedEarlier:
		return ""
	case now == nil || now.Lost != old.Lost:
		return "the removal"
	case now.Cordoned != wantCordoned:
		return "the cordon"
	case now.Drain.GetParallel() != wantDrain.GetParallel() || now.Drain.GetStopLocal() != wantDrain.GetStopLocal():
		return "the drain"
	case now.Drain.GetLiveOnly() != wantDrain.GetLiveOnly():
		return "the consent to restarts"
	case isMarkedOff && !isOffConfirmed:
		return "the confirmation"
	}
	return ""
}

// wrongTags names the labels or annotations if one has changed that the request does not name, or returns "".
func (e desiredStateEntry) wrongTags(before, after proto.Message) string {
	old, _ := before.(cluster.Resource)
	now, _ := after.(cluster.Resource)
	if now == nil || cluster.UIDOf(now) != cluster.UIDOf(old) {
		return ""
	}

	oldTags := old.GetTags()
	if vm, isVM := now.(*logv1.VM); isVM && restoreOf(e.cmd, vm.Name) != nil {
		oldTags = restoreOf(e.cmd, vm.Name).Tags
	}
	tags := now.GetTags()
	change := e.cmd.GetTags()
	switch {
	case tags == oldTags:
		return ""
	case !keepsOthers(oldTags.GetLabels(), tags.GetLabels(), change.GetLabels(), change.GetRemoveLabels()):
		return "the labels"
	case !keepsOthers(oldTags.GetAnnotations(), tags.GetAnnotations(), change.GetAnnotations(), change.GetRemoveAnnotations()):
		return "the annotations"
	}
	return ""
}

// keepsOthers reports whether two maps are equal, except in the keys that a request sets or removes. "*" removes all.
func keepsOthers(before, after, set map[string]string, removed []string) bool {
	isNamed := func(key, _ string) bool {
		_, isSet := set[key]
		return isSet || slices.Contains(removed, key) || slices.Contains(removed, "*")
	}

	before = maps.Clone(before)
	after = maps.Clone(after)
	maps.DeleteFunc(before, isNamed)
	maps.DeleteFunc(after, isNamed)
	return maps.Equal(before, after)
}
