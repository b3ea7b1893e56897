package check

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world/exemption"
)

// This file has the rules of the audit "records" for VMs.

func (e *recordsEntry) checkVM(old, vm *logv1.VM) {
	isNew := old.GetUid() != vm.Uid
	e.created(isNew, old.GetCreateTime(), vm.CreateTime)
	if isNew {
		old = &logv1.VM{Run: vm.Run}
	}

	e.stamp("assignment_revision", old.AssignmentRevision, vm.AssignmentRevision)
	if vm.SpecGeneration == old.SpecGeneration {
		e.require("spec_revision", vm.SpecRevision == old.SpecRevision)
	} else {
		e.require("spec_revision", vm.SpecGeneration == old.SpecGeneration+1 && vm.SpecRevision == e.meta.Applied)
	}
	e.require("run_generation", isOneOf(vm.RunGeneration, old.RunGeneration, old.RunGeneration+1))
	e.require("finished_run", isOneOf(vm.FinishedRun, old.FinishedRun, 0, vm.RunGeneration))

	if vm.Restore != nil {
		e.stamp("restore.index", old.Restore.GetIndex(), vm.Restore.Index)
	}
	for _, nodes := range [][]uint64{vm.PreparedNodes, vm.CopyNodes} {
		e.require("a list of nodes", isAscending(nodes))
	}

	e.checkRestartMark(old, vm)
	e.checkPowerRequest(old, vm)
	e.checkStatus(old, vm)
	e.checkPlacement(old, vm)
	e.checkDisks(old, vm)
	if vm.Migration != nil {
		e.checkMigration(old, vm)
	}
}

// checkRestartMark checks that a restart marks the attempt that it ends. The mark stays until the VM has finished.
func (e *recordsEntry) checkRestartMark(old, vm *logv1.VM) {
	if power := e.accepted.GetPower(); power.GetName() == vm.Name && restartsWholeVM(power) {
		mark := &logv1.RestartMark{Incarnation: placedAt(old), Attempt: old.Status.GetAttempt(), Revision: e.meta.Applied}
		e.require("restart_mark", logv1.Equal(vm.RestartMark, mark))
		return
	}

	isCleared := vm.RestartMark == nil && record.HasFinished(vm)
	e.require("restart_mark", isCleared || logv1.Equal(vm.RestartMark, old.RestartMark))
}

// checkPowerRequest checks the fields that describe the last start, stop or deletion.
func (e *recordsEntry) checkPowerRequest(old, vm *logv1.VM) {
	request := vm.PowerRequest
	if request != nil {
		e.stamp("power_request.revision", old.PowerRequest.GetRevision(), request.Revision)
	}
	hasGrace := request != nil && request.StopGraceMs != nil

	if deletion := e.accepted.GetDeleteVm(); deletion.GetName() == vm.Name && !old.Deleting {
		e.require("the deletion", vm.DeletedBy == e.cmd.Principal)
		e.require("the deletion", hasGrace == (deletion.StopGraceMs != nil) && !request.GetAwaitClient())
		return
	}

	power := e.accepted.GetPower()
	changesRun := restartsWholeVM(power) || old.Run != vm.Run
	if power.GetName() != vm.Name || vm.Deleting || !changesRun {
		return
	}
	e.require("power_request", request.GetAwaitClient() == power.AwaitClient && hasGrace == (power.StopGraceMs != nil))
	if power.Run && isSamePlacement(old, vm) {
		e.require("a mark of the previous run", vm.HostLoss == nil && len(vm.StartFailures) == 0)
	}
}

// reportedPart returns the fields of a status that only hosts set. The status may be nil.
func reportedPart(status *logv1.VMStatus) *logv1.VMStatus {
	if status == nil {
		return &logv1.VMStatus{}
	}

	part := logv1.Shallow(status)
	part.Phase = 0
	part.Reason = ""
	part.Message = ""
	part.ChangeTime = nil
	return part
}

func (e *recordsEntry) checkStatus(oldVM, vm *logv1.VM) {
	old := oldVM.Status
	status := vm.Status
	e.require("the phase", status != nil)
	if vm.Deleting {
		e.require("the phase", !vm.Run && status.GetPhase() == logv1.Phase_PHASE_DELETING)
	}
	changeTime := status.GetChangeTime()
	e.require("change_time", nanos(changeTime) == nanos(old.GetChangeTime()) || e.isNow(changeTime))

	// The other rules are for a status that the cluster has written itself. checkReport has those for reports.
	if status == nil || status == old || e.cmd.GetHostReport() != nil {
		return
	}
	if status.Reason != old.GetReason() || status.Message != old.GetMessage() {
		e.require("the reason or message", status.Reason != "" && status.Message != "")
	}

	// The cluster may keep or clear what the host has reported. Only the switch of a migration changes it.
	if e.cmd.GetSwitchover() == nil {
		part := reportedPart(status)
		isKept := logv1.Equal(part, reportedPart(old))
		isCleared := logv1.Equal(part, reportedPart(nil))

		// No host reports the end of a one-off that loses its placement, so the cluster gives it the exit code of SIGKILL.
		killed := &logv1.VMStatus{ExitCode: 137, Attempt: old.GetAttempt(), SpecGeneration: old.GetSpecGeneration()}
		mayHaveBegun := oldVM.Placement != nil || e.cmd.GetRestore() != nil
		wasUnderWay := oldVM.Run && oldVM.FinishedRun != oldVM.RunGeneration
		isInterrupted := wasUnderWay && mayHaveBegun && isInterruptedOneOff(vm) && vm.Placement == nil && logv1.Equal(part, killed)
		e.require("a field that only hosts report", isKept || isCleared || isInterrupted)
	}
}

func (e *recordsEntry) checkPlacement(old, vm *logv1.VM) {
	placement := vm.Placement
	if placement == nil {
		// awaitsFirstUse relies on this.
		e.require("the assignment_revision of a VM without a host", old.Placement != nil || vm.AssignmentRevision == old.AssignmentRevision)
		return
	}
	index := e.meta.Applied
	node := e.node(placement.NodeId)

	// A switch takes the incarnation that the migration got at its start.
	isNew := !isSamePlacement(old, vm)
	if isNew && e.cmd.GetSwitchover() == nil {
		e.require("the incarnation", placement.Incarnation.GetGeneration() == e.meta.Generation && placedAt(vm) == index)
	}
	if isNew || changesAssignment(old, vm) {
		e.require("the revision of the changed assignment", vm.AssignmentRevision == index && node.GetHost().GetRevision() == index)
	}

	e.require("the lease", placement.Lease != 0)
	e.require("the lease", placement.Lease <= placement.TargetLease && placement.LeaseMs >= placement.TargetLeaseMs)
	if placement.UnlessRun || placement.Evacuated {
		e.require("leaving", placement.Leaving)
	}
	if placement.Held && !old.Placement.GetHeld() {
		e.require("held", node.GetDrain().GetStopLocal())
	}
}

// changesAssignment reports whether the host of a VM, which keeps its placement, must learn of a change.
func changesAssignment(old, vm *logv1.VM) bool {
	return vm.Run != old.Run ||
		vm.RunGeneration != old.RunGeneration ||
		vm.SpecGeneration != old.SpecGeneration ||
		len(vm.Spec.StartAfter) != len(old.Spec.StartAfter) ||
		vm.Paused != old.Paused ||
		(old.Restore == nil && !slices.EqualFunc(vm.DesiredContainers, old.DesiredContainers, logv1.Equal)) ||
		vm.Deleting != old.Deleting ||
		vm.Placement.Leaving != old.Placement.Leaving ||
		vm.Placement.Held != old.Placement.Held ||
		vm.Placement.TargetLease != old.Placement.TargetLease ||
		vm.Placement.TargetLeaseMs != old.Placement.TargetLeaseMs
}

// checkDisks checks that on_host_loss replaces a disk with an event, and repeats a pending revert.
func (e *recordsEntry) checkDisks(old, vm *logv1.VM) {
	// A departure and a user replace disks without on_host_loss.
	if old.Placement.GetLeaving() || len(e.accepted.GetPower().GetNewDisks()) > 0 {
		return
	}

	isEvent := func(event *logv1.Event) bool {
		return vocab.TypeOf(event) == vocab.EventDisksReplaced && event.VmUid == vm.Uid
	}
	for _, hold := range vm.Volumes {
		volume := e.before.Volume(hold.Volume)
		isReplaced := volume != nil && volume.Uid != hold.Uid
		if !isReplaced || volume.GetLocating() != nil { // restoresChecker checks how a volume is located
			continue
		}
		if restoresVolume(e.accepted, hold.Uid) {
			continue
		}

		mayBeDropped := e.meta.EventFloor == e.meta.Applied // a small limit may drop the event at once
		e.require("the replacement of a disk", slices.ContainsFunc(e.events, isEvent) || e.w.Excuses(exemption.DroppedEvent, mayBeDropped))
		e.require("the replacement of a disk", vm.Restore == nil || vm.Restore.Index == e.meta.Applied)
	}
}

func (e *recordsEntry) checkMigration(old, vm *logv1.VM) {
	move := vm.Migration
	isNew := move.Id != old.Migration.GetId()
	e.created(isNew, old.Migration.GetStartTime(), move.StartTime)

	isOpen := record.HasOpenMigration(vm)
	needsOther := isOpen && !record.IsMigratingOffline(vm)
	e.require("migration.other", (move.Other != nil) == needsOther)
	e.require("end_time", isOpen == (move.EndTime == nil))
	if move.State == logv1.MigrationState_MIGRATION_STATE_DONE {
		e.require("the end of a move", move.To != "")
		e.require("the end of a move", move.Message == "" || move.Wanted != 0)
	} else {
		e.require("migration.message", move.Message != "")
	}

	if isNew {
		e.checkNewMigration(old, vm)
	} else {
		e.checkMigrationProgress(old, vm)
	}
}

// defaultMoveTimeoutMs is the timeout of a migration whose request names none.
const defaultMoveTimeoutMs = 600_000

// maxMoveTimeoutMs is the longest timeout of a migration.
const maxMoveTimeoutMs = 86_400_000

func (e *recordsEntry) checkNewMigration(old, vm *logv1.VM) {
	move := vm.Migration
	e.require("the origin of a move", move.Id == e.meta.Applied && move.Principal == e.cmd.GetPrincipal())
	source := cmp.Or(old.Placement, vm.Placement) // the same entry may place a stopped VM on the host of its volumes
	e.require("the origin of a move", move.From == source.GetNode())
	if move.Other == nil {
		return
	}

	timeoutMs := uint64(defaultMoveTimeoutMs)
	if op := e.accepted.GetMigrateVm(); op.GetName() == vm.Name {
		timeoutMs = cmp.Or(uint64(op.TimeoutMs), timeoutMs)
	} else if move.Offline { // a drain adds a minute for each 600 MiB
		for _, hold := range vm.Volumes {
			timeoutMs += e.before.Volume(hold.Volume).GetSpec().GetSizeMib() * 100
		}
		timeoutMs = min(timeoutMs, maxMoveTimeoutMs)
	}
	const target = "the target of a move"
	e.require(target, move.To == move.Other.Node && move.Other.Incarnation.GetIndex() == move.Id)
	e.require(target, move.Attempt == vm.Status.GetAttempt())
	e.require(target, move.Deadline == e.meta.LoggedTime+timeoutMs*nanosPerMs)
}

// checkMigrationProgress checks that a migration keeps its parameters, and that each of its times is set once.
func (e *recordsEntry) checkMigrationProgress(old, vm *logv1.VM) {
	before := old.Migration
	move := vm.Migration
	const parameters = "the parameters of a move"
	e.require(parameters, move.Principal == before.Principal && move.Offline == before.Offline && move.Wanted == before.Wanted)
	e.require(parameters, move.Attempt == before.Attempt && move.Deadline == before.Deadline)
	e.require(parameters, move.From == before.From)
	e.require(parameters, move.To == before.To || before.To == "")

	if move.State != before.State {
		e.require("migration.state", record.HasOpenMigration(old))
		e.require("migration.state", record.HasOpenMigration(vm) || e.isNow(move.EndTime))
	}
	e.stamp("migration.assignment_revision", before.AssignmentRevision, move.AssignmentRevision)

	if move.HandedOverAt != before.HandedOverAt {
		e.require("handed_over_at", before.HandedOverAt == 0 && move.HandedOverAt == e.meta.LoggedTime)
	}
	e.require("paused_ms", move.PausedMs == before.PausedMs || move.HandedOverAt != before.HandedOverAt)
	if move.DowntimeMs != before.DowntimeMs {
		sinceHandoverMs := (e.meta.LoggedTime - move.HandedOverAt) / nanosPerMs
		e.require("downtime_ms", before.DowntimeMs == 0 && move.DowntimeMs == uint32(max(uint64(move.PausedMs)+sinceHandoverMs, 1)))
	}
}
