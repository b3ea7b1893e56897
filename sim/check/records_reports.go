package check

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text/texttest"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file has the rules of the audit "records" for the reports of hosts.

// checkReport checks that the report of a host's active epoch reaches the records.
func (e *recordsEntry) checkReport(w *env) {
	report := e.cmd.GetHostReport()
	node := e.before.Node(report.GetNodeId())
	if !hasActiveEpoch(node) || e.cmd.RequestId != "" { // a client can't send a report
		return
	}
	old := node.Host
	if old.Epoch != report.Epoch || old.BootId != report.BootId {
		return
	}

	host := e.node(report.NodeId).GetHost()
	if report.Facts != nil {
		e.require("facts", logv1.Equal(host.GetFacts(), report.Facts))
	}

	sequence := e.checkObservations(w, report, old.Sequence)
	e.require("the host's sequence", host.GetSequence() == sequence)

	if report.Volumes.GetSequence() > old.VolumeSequence {
		e.require("volume_sequence", host.GetVolumeSequence() == report.Volumes.Sequence)
		e.checkReportedVolumes(w, report)
	}
}

// checkObservations checks the observations after a sequence number, and returns the highest number.
func (e *recordsEntry) checkObservations(w *env, report *logv1.HostReportOp, sequence uint64) uint64 {
	for _, observed := range report.Observations {
		var names texttest.Names
		e.require("a reason that is not one word", names.Status(&logv1.VMStatus{Reason: observed.Reason}) == "")
		if observed.Sequence <= sequence {
			continue
		}
		sequence = observed.Sequence

		// The record shows only the result of all observations of its VM.
		isOfSameVM := func(other *logv1.Observation) bool { return other != observed && other.Uid == observed.Uid }
		if observed.Removed || slices.ContainsFunc(report.Observations, isOfSameVM) {
			continue
		}

		vm := w.Newest.VMByUID(observed.Uid)
		old := e.before.VM(vm.GetName())
		if !isSamePlacement(old, vm) || w.excusesVMTask(cluster.ReportTask, vm.Name) {
			continue
		}
		if vm.Placement.NodeId == report.NodeId && logv1.Equal(vm.Placement.Incarnation, observed.Incarnation) {
			e.checkObservation(old, vm, observed)
		}
	}
	return sequence
}

// checkObservation checks a VM after the only observation of its present incarnation.
func (e *recordsEntry) checkObservation(old, vm *logv1.VM, observed *logv1.Observation) {
	status := vm.Status
	isUpdated := status.Sequence == observed.Sequence && status.AssignmentRevision == observed.AssignmentRevision
	e.require("the sequence or assignment of a status", isUpdated)
	if !record.HasFinished(old) { // the status of a finished VM keeps its end
		e.checkObservedStatus(old, vm, observed)
	}

	if path := observed.Runner.GetStorePath(); path != "" && observed.BuiltGeneration == vm.SpecGeneration {
		e.require("the runner", vm.Runner.GetStorePath() == path)
	}
	e.require("the restore", vm.Restore == nil || observed.Restored < vm.Restore.Index)

	staysMigrating := record.IsMigrating(old) && record.IsMigrating(vm)
	if staysMigrating && observed.Migration.GetId() == vm.Migration.Id {
		e.checkObservedMove(old.Migration, vm.Migration, observed)
	}
}

func (e *recordsEntry) checkObservedStatus(old, vm *logv1.VM, observed *logv1.Observation) {
	status := vm.Status
	want := &logv1.VMStatus{
		Attempt:            observed.Attempt,
		ExitCode:           observed.ExitCode,
		Failures:           observed.Failures,
		KilledAttempt:      observed.LastKill.GetAttempt(),
		Sequence:           observed.Sequence,
		SpecGeneration:     observed.SpecGeneration,
		BuiltGeneration:    observed.BuiltGeneration,
		BuildMessage:       observed.BuildMessage,
		Health:             observed.Health,
		HealthMessage:      observed.HealthMessage,
		Boot:               observed.Boot,
		BootedMemoryMib:    observed.BootedMemoryMib,
		MemoryMib:          observed.MemoryMib,
		MemoryMessage:      observed.MemoryMessage,
		SustainedMemoryMib: observed.SustainedMemoryMib,
		FromTemplate:       observed.FromTemplate,
		Suspensions:        observed.Suspensions,
		AssignmentRevision: observed.AssignmentRevision,
		Kernel:             observed.Kernel,

		// These are not plain copies.
		Containers:  status.Containers,
		LastFailure: status.LastFailure,
		Replica:     status.Replica,
	}
	e.require("a field of a status", logv1.Equal(reportedPart(status), want))
	for _, container := range observed.Containers {
		stored := newest.StatusOf(vm, container.Name)
		isAsObserved := stored.GetPhase() == container.Phase && stored.GetAttempt() == container.Attempt && stored.GetHealth() == container.Health
		e.require("the status of a container", isAsObserved || container.Phase == logv1.Phase_PHASE_UNSPECIFIED)
	}

	failure := cmp.Or(observed.LastFailure, old.Status.LastFailure)
	e.require("last_failure", status.LastFailure.GetAttempt() == failure.GetAttempt() && status.LastFailure.GetReason() == failure.GetReason())

	// If the cluster has stopped the VM, it may show its own reason.
	isRequestedAway := vm.Deleting || vm.Placement.Leaving || vm.Migration.GetOffline()
	isStoppedWhileWanted := vm.Run && observed.Phase == logv1.Phase_PHASE_STOPPED
	fallsBack := old.FallbackKernel != nil && bootspec.KernelIDOf(vm.Spec) == bootspec.KernelID(old.FallbackKernel)
	isRepeated := fallsBack && vm.Run && observed.Phase == logv1.Phase_PHASE_FAILED
	switch {
	case isRequestedAway || isStoppedWhileWanted:
	case isRepeated:
		e.require("the status of a fallback", status.Phase == logv1.Phase_PHASE_PENDING && vocab.ReasonOf(status) == vocab.KernelFailed)
	default:
		isAsObserved := status.Phase == observed.Phase && status.Reason == observed.Reason && status.Message == observed.Message
		e.require("the phase, reason or message", isAsObserved)
	}
}

func (e *recordsEntry) checkObservedMove(old, move *logv1.Migration, observed *logv1.Observation) {
	switch observed.Migration.Step {
	case logv1.MigrationStep_MIGRATION_STEP_SENDING:
		if old.State == logv1.MigrationState_MIGRATION_STATE_SENDING {
			e.require("the progress of a move", logv1.Equal(move.Progress, observed.Migration.Progress))
		}
	case logv1.MigrationStep_MIGRATION_STEP_HANDED_OVER, logv1.MigrationStep_MIGRATION_STEP_FAILED:
		// A failure before the handover would have ended the migration.
		e.require("the state of a move", move.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER && move.HandedOverAt != 0)
	}
}

// checkReportedVolumes checks the status of the plain volumes that a host reports as changed or gone.
func (e *recordsEntry) checkReportedVolumes(w *env, report *logv1.HostReportOp) {
	for _, file := range report.Volumes.Changed {
		volume := w.Newest.Volumes[file.Name]
		if file.Absent || volume.GetUid() != file.Uid || !e.staysPlain(volume, report.NodeId) {
			continue
		}
		if w.excusesTask(cluster.ReportTask, "", volume.Name) {
			continue
		}

		status := volume.Status
		hasSize := status.SizeMib == file.SizeMib || file.Format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY
		isReady := status.Phase == logv1.VolumePhase_VOLUME_PHASE_READY
		e.require("the status of a volume", volume.IsCreated() && hasSize && isReady == (file.Error == ""))
	}

	for _, uid := range report.Volumes.Gone {
		old := newest.Find(e.before, func(v *logv1.ClusterVolume) bool { return v.Uid == uid })
		volume := w.Newest.Volumes[old.GetName()]
		if old.IsCreated() && e.staysPlain(volume, report.NodeId) && !w.excusesTask(cluster.ReportTask, "", volume.Name) {
			e.require("the status of a vanished volume", volume.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST)
		}
	}
}

// staysPlain reports whether isPlain holds for a volume before and after the entry. The volume may be nil.
func (e *recordsEntry) staysPlain(volume *logv1.ClusterVolume, node uint64) bool {
	old := e.before.Volume(volume.GetName())
	if old == nil || old.Uid != volume.Uid {
		return false
	}
	return isPlain(old, node) && isPlain(volume, node)
}

// isPlain reports whether a volume has only the file with which it was created on a host, and is not being deleted.
func isPlain(v *logv1.ClusterVolume, node uint64) bool {
	hasOnlyFirstFile := v.Replication == nil && v.CopyId == 0 && len(v.Copies) == 0
	return hasOnlyFirstFile && v.NodeId == node && !v.IsDeleting()
}
