package check

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text/texttest"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world/newest"
)

func (e *recordsEntry) checkVM(was, is *logv1.VM) {
	index := e.meta.Applied
	isNew := was.GetUid() != is.Uid
	e.created(isNew, was.GetCreateTime(), is.CreateTime)
	if isNew {
		was = &logv1.VM{Run: is.Run}
	}
	e.stamp("assignment_revision", was.AssignmentRevision, is.AssignmentRevision)
	e.require("spec_revision", is.SpecGeneration == was.SpecGeneration && is.SpecRevision == was.SpecRevision ||
		is.SpecGeneration == was.SpecGeneration+1 && is.SpecRevision == index)
	e.require("run_generation", is.RunGeneration-was.RunGeneration <= 1)
	e.require("finished_run", is.FinishedRun == was.FinishedRun || is.FinishedRun == 0 || is.FinishedRun == is.RunGeneration)
	e.require("the pause", is.Paused == (is.PauseRevision != 0) && (is.Paused || is.PauseSession == 0))
	if is.Paused {
		e.stamp("pause_revision", was.PauseRevision, is.PauseRevision)
	}
	if is.Restore != nil {
		e.stamp("restore.index", was.Restore.GetIndex(), is.Restore.Index)
	}
	e.require("a list of nodes", isAscending(is.Runner.GetNodes()) && isAscending(is.PreparedNodes) && isAscending(is.CopyNodes))
	e.checkOrders(was, is)
	e.checkStatus(was.Status, is)
	e.checkPlacement(was, is)
	e.checkDisks(was, is)
	if is.Migration != nil {
		e.checkMigration(was, is)
	}
}

// checkOrders checks the fields that describe the last start, stop or deletion.
func (e *recordsEntry) checkOrders(was, is *logv1.VM) {
	power := e.accepted.GetPower()
	deletion := e.accepted.GetDeleteVm()
	if power.GetName() == is.Name && power.Restart {
		mark := &logv1.RestartMark{Incarnation: was.Placement.GetIncarnation().GetIndex(), Attempt: was.Status.GetAttempt(), Revision: e.meta.Applied}
		e.require("restart_mark", logv1.Equal(is.RestartMark, mark))
	} else {
		e.require("restart_mark", logv1.Equal(is.RestartMark, was.RestartMark) || is.RestartMark == nil && record.HasFinished(is))
	}
	o := cmp.Or(is.PowerOrder, &logv1.PowerOrder{})
	if is.PowerOrder != nil {
		e.stamp("power_order.revision", was.PowerOrder.GetRevision(), o.Revision)
	}
	switch {
	case deletion.GetName() == is.Name && !was.Deleting:
		e.require("the deletion", is.DeletedBy == e.cmd.Principal && (o.StopGraceMs == nil) == (deletion.StopGraceMs == nil) && !o.AwaitClient)
	case power.GetName() == is.Name && !is.Deleting && (power.Restart || was.Run != is.Run):
		e.require("power_order", o.AwaitClient == power.AwaitClient && (o.StopGraceMs == nil) == (power.StopGraceMs == nil))
		e.require("a mark of the previous run", !power.Run || is.HostLoss == nil && len(is.StartFailures) == 0 || !isSamePlacement(was, is))
	}
}

// reportedPart returns the fields of a status that only hosts set.
func reportedPart(st *logv1.VMStatus) *logv1.VMStatus {
	st = logv1.Shallow(cmp.Or(st, &logv1.VMStatus{}))
	st.Phase = 0
	st.Reason = ""
	st.Message = ""
	st.ChangeTime = nil
	return st
}

func (e *recordsEntry) checkStatus(was *logv1.VMStatus, vm *logv1.VM) {
	is := vm.Status
	e.require("the phase", is != nil && (!vm.Deleting || !vm.Run && is.Phase == logv1.Phase_PHASE_DELETING))
	e.require("change_time", nanos(is.GetChangeTime()) == nanos(was.GetChangeTime()) || e.isNow(is.GetChangeTime()))
	if is == nil || is == was || e.cmd.GetHostReport() != nil {
		return
	}
	e.require("the reason or message", is.Reason == was.GetReason() && is.Message == was.GetMessage() || is.Reason != "" && is.Message != "")
	part := reportedPart(is)
	e.require("a field that only hosts report", e.cmd.GetSwitch() != nil || logv1.Equal(part, reportedPart(was)) || logv1.Equal(part, reportedPart(nil)))
}

func isSamePlacement(a, b *logv1.VM) bool {
	p := a.GetPlacement()
	q := b.GetPlacement()
	return p != nil && q != nil && p.NodeId == q.NodeId && logv1.Equal(p.Incarnation, q.Incarnation)
}

func (e *recordsEntry) checkPlacement(was, is *logv1.VM) {
	old := was.Placement
	p := is.Placement
	index := e.meta.Applied
	if p == nil {
		return
	}
	host := e.node(p.NodeId)
	isNew := !isSamePlacement(was, is)
	if isNew && e.cmd.GetSwitch() == nil {
		e.require("the incarnation", p.Incarnation.GetGeneration() == e.meta.Generation && p.Incarnation.GetIndex() == index)
	}
	if isNew || is.Run != was.Run || is.RunGeneration != was.RunGeneration || is.SpecGeneration != was.SpecGeneration || is.Paused != was.Paused ||
		is.Deleting != was.Deleting || p.Leaving != old.Leaving || p.Held != old.Held ||
		p.TargetLease != old.TargetLease || p.TargetLeaseMs != old.TargetLeaseMs {
		e.require("the revision of the changed assignment", is.AssignmentRevision == index && host.GetHost().GetRevision() == index)
	}
	e.require("the lease", p.Lease != 0 && p.Lease <= p.TargetLease && p.LeaseMs >= p.TargetLeaseMs)
	e.require("leaving", p.Leaving || !p.UnlessRun && !p.Evacuated)
	e.require("held", !p.Held || old.GetHeld() || host.GetDrain().GetStopLocal())
}

// checkDisks checks that on_host_loss replaces a disk with an event, and repeats a pending revert.
func (e *recordsEntry) checkDisks(was, is *logv1.VM) {
	// A departure and a user replace disks without on_host_loss.
	if was.Placement.GetLeaving() || len(e.accepted.GetPower().GetNewDisks()) > 0 {
		return
	}

	for _, hold := range is.Volumes {
		old := e.before.Volume(hold.Volume)
		if old == nil || old.Uid == hold.Uid || old.Search != nil {
			continue
		}

		hasEvent := e.meta.EventFloor == e.meta.Applied || // a small limit may drop the event at once
			slices.ContainsFunc(e.events, func(v *logv1.Event) bool { return vocab.TypeOf(v) == vocab.EventDisksReplaced && v.VmUid == is.Uid })
		e.require("the replacement of a disk", hasEvent && (is.Restore == nil || is.Restore.Index == e.meta.Applied))
	}
}

func (e *recordsEntry) checkMigration(was, is *logv1.VM) {
	old := was.Migration
	m := is.Migration
	isNew := m.Id != old.GetId()
	isOpen := record.HasOpenMigration(is)
	e.created(isNew, old.GetStartTime(), m.StartTime)
	e.require("migration.other", (m.Other != nil) == (isOpen && !record.IsMigratingOffline(is)))
	e.require("end_time", isOpen == (m.EndTime == nil))
	if m.State == logv1.MigrationState_MIGRATION_STATE_DONE {
		e.require("the end of a move", m.To != "" && (m.Message == "" || m.Wanted != 0))
	} else {
		e.require("migration.message", m.Message != "")
	}
	if isNew {
		e.require("the origin of a move", m.Id == e.meta.Applied && m.Principal == e.cmd.GetPrincipal() && m.From == cmp.Or(was.Placement, is.Placement).GetNode())
		timeoutMs := uint32(600_000)
		if op := e.accepted.GetMigrateVm(); op.GetName() == is.Name {
			timeoutMs = cmp.Or(op.TimeoutMs, timeoutMs)
		}
		e.require("the target of a move", m.Other == nil || m.To == m.Other.Node && m.Other.Incarnation.GetIndex() == m.Id &&
			m.Attempt == is.Status.GetAttempt() && m.Deadline == e.meta.LoggedTime+uint64(timeoutMs)*1e6)
		return
	}
	e.require("the order of a move", m.Principal == old.Principal && m.From == old.From && m.Offline == old.Offline && m.Wanted == old.Wanted &&
		m.Attempt == old.Attempt && m.Deadline == old.Deadline && (m.To == old.To || old.To == ""))
	e.require("migration.state", m.State == old.State || record.HasOpenMigration(was) && (isOpen || e.isNow(m.EndTime)))
	e.stamp("migration.assignment_revision", old.AssignmentRevision, m.AssignmentRevision)
	e.require("handed_over_at", m.HandedOverAt == old.HandedOverAt || old.HandedOverAt == 0 && m.HandedOverAt == e.meta.LoggedTime)
	e.require("downtime_ms", m.DowntimeMs == old.DowntimeMs || old.DowntimeMs == 0 && m.DowntimeMs == uint32(max((e.meta.LoggedTime-m.HandedOverAt)/1e6, 1)))
}

// checkReport checks that the report of a host's active epoch reaches the records.
func (e *recordsEntry) checkReport(after *newest.State) {
	op := e.cmd.GetHostReport()
	h := e.before.Node(op.GetNodeId()).GetHost()
	if h == nil || e.cmd.RequestId != "" || h.Epoch != op.Epoch || h.BootId != op.BootId || h.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return
	}
	now := e.node(op.NodeId).GetHost()
	e.require("facts", op.Facts == nil || logv1.Equal(now.GetFacts(), op.Facts))
	sequence := h.Sequence
	for _, o := range op.Observations {
		e.require("a reason that is not one word", new(texttest.Names).Status(&logv1.VMStatus{Reason: o.Reason}) == "")
		if o.Sequence <= sequence {
			continue
		}
		sequence = o.Sequence
		is := after.VMByUID(o.Uid)
		was := e.before.VM(is.GetName())
		isOnly := !slices.ContainsFunc(op.Observations, func(p *logv1.Observation) bool { return p.Uid == o.Uid && p != o })
		if isOnly && !o.Removed && isSamePlacement(was, is) && is.Placement.NodeId == op.NodeId && logv1.Equal(is.Placement.Incarnation, o.Incarnation) {
			e.checkObservation(was, is, o)
		}
	}
	e.require("the host's sequence", now.GetSequence() == sequence)
	if op.Volumes.GetSequence() <= h.VolumeSequence {
		return
	}
	e.require("volume_sequence", now.GetVolumeSequence() == op.Volumes.Sequence)
	for _, r := range op.Volumes.Changed {
		is := after.Volumes[r.Name]
		if r.Absent || is.GetUid() != r.Uid || !e.staysPlain(is, op.NodeId) {
			continue
		}

		st := is.Status
		hasSize := st.SizeMib == r.SizeMib || r.Format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY
		isReady := st.Phase == logv1.VolumePhase_VOLUME_PHASE_READY
		e.require("the status of a volume", st.Made && hasSize && isReady == (r.Error == ""))
	}
	for _, uid := range op.Volumes.Gone {
		was := newest.Find(e.before, func(v *logv1.ClusterVolume) bool { return v.Uid == uid })
		if is := after.Volumes[was.GetName()]; was.GetStatus().GetMade() && e.staysPlain(is, op.NodeId) {
			e.require("the status of a vanished volume", is.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST)
		}
	}
}

// staysPlain reports whether isPlain holds for a volume before and after the entry. The volume may be nil.
func (e *recordsEntry) staysPlain(is *logv1.ClusterVolume, node uint64) bool {
	was := e.before.Volume(is.GetName())
	return was != nil && was.Uid == is.Uid && isPlain(was, node) && isPlain(is, node)
}

// isPlain reports whether a volume has only the file with which it was created on a host, and is not being deleted.
func isPlain(v *logv1.ClusterVolume, node uint64) bool {
	return v.NodeId == node && v.Replication == nil && v.Copy == 0 && len(v.Copies) == 0 && !v.Deleting
}

func (e *recordsEntry) checkObservation(was, is *logv1.VM, o *logv1.Observation) {
	st := is.Status
	p := is.Placement
	e.require("the sequence or assignment of a status", st.Sequence == o.Sequence && st.AssignmentRevision == o.AssignmentRevision)
	if !record.HasFinished(was) { // the status of a finished VM keeps its end
		want := &logv1.VMStatus{
			Attempt: o.Attempt, ExitCode: o.ExitCode, Failures: o.Failures, Sequence: o.Sequence, SpecGeneration: o.SpecGeneration,
			BuiltGeneration: o.BuiltGeneration, BuildMessage: o.BuildMessage, Health: o.Health, HealthMessage: o.HealthMessage, Boot: o.Boot,
			BootedMemoryMib: o.BootedMemoryMib, MemoryMib: o.MemoryMib, MemoryMessage: o.MemoryMessage, FromTemplate: o.FromTemplate,
			AssignmentRevision: o.AssignmentRevision, LastFailure: st.LastFailure, Replica: st.Replica,
		}
		e.require("a field of a status", logv1.Equal(reportedPart(st), want))
		f := cmp.Or(o.LastFailure, was.Status.LastFailure)
		e.require("last_failure", st.LastFailure.GetAttempt() == f.GetAttempt() && st.LastFailure.GetReason() == f.GetReason())
		isStoppedByCluster := is.Deleting || p.Leaving || is.Migration.GetOffline() || is.Run && o.Phase == logv1.Phase_PHASE_STOPPED
		e.require("the phase, reason or message", isStoppedByCluster || st.Phase == o.Phase && st.Reason == o.Reason && st.Message == o.Message)
	}
	if path := o.Runner.GetStorePath(); path != "" && o.BuiltGeneration == is.SpecGeneration {
		e.require("the runner", is.Runner.GetStorePath() == path && slices.Contains(is.Runner.Nodes, p.NodeId))
	}
	e.require("the restore", is.Restore == nil || o.Restored < is.Restore.Index)
	r := o.Migration
	m := is.Migration
	if record.IsMigrating(was) && record.IsMigrating(is) && r.GetId() == m.Id {
		isHandedOver := m.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
		switch r.Step {
		case logv1.MigrationStep_MIGRATION_STEP_SENDING:
			e.require("the progress of a move", was.Migration.State != logv1.MigrationState_MIGRATION_STATE_SENDING || logv1.Equal(m.Progress, r.Progress))
		case logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER, logv1.MigrationStep_MIGRATION_STEP_FAILED:
			e.require("the state of a move", isHandedOver && m.HandedOverAt != 0)
		}
	}
}
