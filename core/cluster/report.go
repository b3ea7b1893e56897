package cluster

import (
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// hostReport applies a host's report. Reports from another epoch or a fenced one are ignored. So are
// repeated observations, and those of another incarnation.
func (tx *tx) hostReport(op *logv1.HostReportOp) *logv1.Response {
	old := tx.Node(op.NodeId)

	// After the fence, the host's VMs may have been released and placed elsewhere.
	if old.GetHost().GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE {
		mark.Reach("leases: the report of a host is applied after its fence")
		return nil
	}

	// An earlier epoch or a clone can't report on the instances of this epoch.
	if old.Host.Epoch != op.Epoch || old.Host.BootId != op.BootId {
		return nil
	}

	node := copyNode(old)
	if op.Facts != nil {
		tx.recordDiskHang(node, op.Facts)
		tx.recordPurges(node, op.Facts.Purges)
		node.Host.Facts = op.Facts
	}
	if op.Network != nil {
		tx.recordHostNetwork(node, op.Network)
	}
	tx.applyRootReport(op.NodeId, op.Roots)
	tx.applyInventoryDelta(node, op.Volumes)
	tx.applyKeepReport(node, op.SnapshotsKept, op.SnapshotsMissing)
	tx.recordShutdownStep(node, op)
	tx.recordCorrection(node, op.Correction)

	for _, observed := range op.Observations {
		isRepeated := observed.Sequence <= node.Host.Sequence
		if isRepeated {
			continue
		}
		node.Host.Sequence = observed.Sequence

		// An earlier part of the report may have changed the assignment, and the observation is then not current.
		tx.raiseRevisions()
		tx.runTask(task{kind: ReportTask, vm: tx.VMByUID(observed.Uid).GetName()}, func() { tx.observeVM(node, observed) })
	}
	tx.putRecord(nodeKey(node.Id), node)

	// These steps read the stored node, so they come last.
	if op.Volumes != nil && !node.Lost {
		tx.locateOnHost(old, node)
	}
	tx.updateLeasesForFacts(old, op.Facts)
	return nil
}

// recordCorrection adds an event for a new correction, which may be nil. The caller must store the modified node.
func (tx *tx) recordCorrection(node *logv1.Node, correction *logv1.Correction) {
	if correction.GetLoggedTime() <= node.Host.CorrectedAt {
		return
	}
	node.Host.CorrectedAt = correction.LoggedTime

	// A host must not add to the events of other VMs than its own.
	name := ""
	if vm := tx.VMByUID(correction.Uid); record.PlacementOn(vm, node.Id) != nil {
		name = vm.Name
	}
	tx.addEvent(vocab.EventHostCorrected, name, node.Name, text.HostCorrected.With(correction.Vms))
}

// recordShutdownStep records how far a host has got with shutting down. The caller must store the modified node.
func (tx *tx) recordShutdownStep(node *logv1.Node, op *logv1.HostReportOp) {
	shutdown := member.NextShutdown(node.Host.Shutdown, op.Shutdown, tx.index)
	if shutdown == node.Host.Shutdown {
		return
	}

	node.Host.Shutdown = shutdown
	kind, message := member.ShutdownEvent(shutdown)
	tx.addEvent(kind, "", node.Name, message)

	// Clients see the VMs of an unresponsive host as unreachable, unless its shutdown is complete (see State.WithDerivedStatus).
	// The records of these VMs don't change here, so watchers learn of the difference from LivenessRevision.
	if isUnresponsive(node) {
		node.Host.LivenessRevision = tx.index
	}
}

// updateLeasesForFacts recomputes the leases on a host if a fact has changed that leaseFor or leaseMs depends on.
func (tx *tx) updateLeasesForFacts(old *logv1.Node, facts *logv1.HostFacts) {
	if facts == nil {
		return
	}
	was := old.GetHost().GetFacts()
	hasChanged := facts.HoldsForks != was.GetHoldsForks() || facts.Freezes != was.GetFreezes() || facts.Restarting != was.GetRestarting()
	if !hasChanged {
		return
	}

	for _, vm := range tx.placedOn(old.Id) {
		tx.updateLease(vm, old.Id)
	}
}

// observeVM applies one observation to its VM. The caller must store the modified node.
func (tx *tx) observeVM(node *logv1.Node, observed *logv1.Observation) {
	vm := tx.VMByUID(observed.Uid)
	placed := record.PlacementOn(vm, node.Id)
	if placed == nil {
		return
	}

	// The VM may have left this host and returned. An observation of the earlier instance must not release the new one.
	if placed.Epoch != node.Host.Epoch || !record.SameIncarnation(placed.Incarnation, observed.Incarnation) {
		mark.Reach("vms: a host reports an earlier instance of a VM that has returned to it")
		return
	}

	if record.IsMigrationStandbyOn(vm, node.Id) {
		tx.observeStandby(node, vm, observed)
		return
	}

	// An observation of an earlier assignment frees no placement, because the host has yet to act on the newest one.
	isCurrent := observed.AssignmentRevision >= vm.AssignmentRevision
	tx.observeSnapshots(node, vm, observed)
	if observed.Removed {
		mark.ReachIf(!isCurrent, "vms: a removal is acknowledged for an outdated assignment")
		if isCurrent {
			tx.releaseRemovedVM(node, vm, observed)
		}
		return
	}

	vm = copyVM(vm)
	tx.deleteReplaced(vm, observed)
	tightenLease(vm.Placement, vm.AssignmentRevision, observed)
	tx.observeRestore(node, vm, observed.Restored)

	status := tx.observedStatus(vm, observed)
	status.LastFailure = tx.recordFailure(node, vm, observed)
	status.Containers = tx.observeContainers(node, vm, observed)
	tx.recordKill(node, vm, observed)
	tx.recordHealthChange(node, vm, observed)
	tx.recordFailedUnits(node, vm, observed)
	tx.recordDiskFull(node, vm, observed)
	tx.recordContinuation(node, vm, observed)
	tx.observeRunner(vm, node.Id, observed)
	if fallsBack := tx.observeKernel(node, vm, observed, status); fallsBack {
		isCurrent = false // the failed boot does not finish the run
	}

	// Resources are released only when the host shows that the VM no longer uses them.
	startedNewestSpec := observed.SpecGeneration == vm.SpecGeneration && vm.Status.GetSpecGeneration() != vm.SpecGeneration
	if startedNewestSpec {
		tx.shrinkPlacement(vm, node)
	}
	if isCurrent && observed.Phase == logv1.Phase_PHASE_STOPPED {
		deallocateIfStaysDown(vm, node)
	}

	tx.handleStartFailure(node, vm, observed, status)
	tx.observeMigration(node, vm, observed)
	record.DescribeStop(status, vm, record.IsMigratingOffline(vm), StoppedForMigration(vm), tx.copyView().AwaitsWriter(vm))

	startedOtherSpec := status.SpecGeneration != vm.Status.GetSpecGeneration()
	vm.Status = statusToStore(vm, status)
	if startedOtherSpec {
		tx.followStartedSpec(node, vm)
	}
	mark.ReachIf(observed.Finished && !isCurrent, "vms: the end of a run is reported for an outdated assignment")
	if isCurrent {
		if observed.Finished && !vm.Placement.Leaving {
			tx.recordFinished(vm)
		}
		tx.deleteAfterEnd(vm)
	}
	tx.recordFinishedContainers(vm, observed)
	tx.completeTakeOver(vm, observed)
	if showsRun(observed) {
		vm.SeeksPaths = false
	}
	if vm.Deleting {
		vm.Status.Phase = logv1.Phase_PHASE_DELETING
	}
	tx.putRecord(vmKey(vm.Name), vm)
}

// followStartedSpec gives a VM the lease that suits the spec of its new instance. The caller must store the modified vm.
func (tx *tx) followStartedSpec(node *logv1.Node, vm *logv1.VM) {
	placement := vm.Placement
	if placement.GetNodeId() != node.Id || tx.leaseMs(vm, node, placement.TargetLease) == placement.TargetLeaseMs {
		return
	}

	tx.setTargetLease(vm, placement, node)
}

// releaseRemovedVM releases a VM whose removal its host has acknowledged. A VM whose removal was not requested
// stays placed. The caller must store the modified node.
func (tx *tx) releaseRemovedVM(node *logv1.Node, vm *logv1.VM, observed *logv1.Observation) {
	// A host sends only its newest observation, and the removal follows a kill at once.
	if vm.Deleting || vm.Placement.Leaving {
		tx.recordKill(node, vm, observed)
	}

	switch {
	case vm.Deleting:
		tx.releasePlacement(vm, node, text.HostRemovedVM.With())
	case vm.Placement.Leaving && vm.Placement.UnlessRun:
		tx.releasePlacement(withoutShareHost(vm), node, record.WhyLeft(vm, node.Name))
	case vm.Placement.Leaving:
		tx.releasePlacement(vm, node, record.WhyLeft(vm, node.Name))
	}
}

// deallocateIfStaysDown releases the resources of a stopped VM, unless its host may start it again. The caller
// must store the modified vm and node.
func deallocateIfStaysDown(vm *logv1.VM, node *logv1.Node) {
	staysDown := !vm.Run || record.HasFinished(vm)
	if staysDown && !vm.Deallocated {
		dropOldHolds(vm) // the next start uses the newest spec
		record.Deallocate(vm, node)
	}
}

// statusToStore returns the next status of a VM, which the caller may modify. That is the reported one, unless
// the VM has finished: its host then reports the request to stop, and no longer how the VM has ended.
func statusToStore(vm *logv1.VM, reported *logv1.VMStatus) *logv1.VMStatus {
	if !record.HasFinished(vm) {
		return reported
	}

	kept := clone(vm.Status)
	kept.Sequence = reported.Sequence
	kept.AssignmentRevision = reported.AssignmentRevision
	return kept
}

// observedStatus returns the status that a VM has according to its host.
func (tx *tx) observedStatus(vm *logv1.VM, observed *logv1.Observation) *logv1.VMStatus {
	status := &logv1.VMStatus{
		Phase:      observed.Phase,
		Reason:     observed.Reason,
		Message:    observed.Message,
		ChangeTime: tx.wallTime(),

		Sequence:           observed.Sequence,
		AssignmentRevision: observed.AssignmentRevision,

		Attempt:  observed.Attempt,
		ExitCode: observed.ExitCode,
		Failures: observed.Failures,

		KilledAttempt: observed.LastKill.GetAttempt(),

		SpecGeneration:  observed.SpecGeneration,
		BuiltGeneration: observed.BuiltGeneration,
		BuildMessage:    observed.BuildMessage,
		Kernel:          observed.Kernel,

		Health:        observed.Health,
		HealthMessage: observed.HealthMessage,
		Replica:       network.ObserveReplica(vm.Status, observed),
		Boot:          observed.Boot,
		FromTemplate:  observed.FromTemplate,
		Suspensions:   observed.Suspensions,

		BootedMemoryMib: observed.BootedMemoryMib,
		MemoryMib:       observed.MemoryMib,
		MemoryMessage:   observed.MemoryMessage,

		SustainedMemoryMib: observed.SustainedMemoryMib,
	}
	return status
}

// recordFinished records that the current run of vm is over, and tells its host not to start it again. A host
// may forget an exit, so the VM is deallocated only after that request. The caller must store the modified vm.
func (tx *tx) recordFinished(vm *logv1.VM) {
	if record.IsMigrating(vm) {
		mark.Reach("migrations: the run of a VM ends while it moves")
		tx.abortMigration(vm, text.WasStopped.With())
	}

	vm.FinishedRun = vm.RunGeneration
}

// shrinkPlacement releases what only the earlier specs of a VM needed. The caller must store the
// modified vm and n.
func (tx *tx) shrinkPlacement(vm *logv1.VM, n *logv1.Node) {
	record.Release(n, vm.Placement)
	tx.resizePlacement(vm, nil)
	record.Reserve(n, vm.Placement)
	dropOldHolds(vm)
}

// deleteAfterEnd starts the deletion of an ended VM that has delete_after_end. The caller must store
// the modified vm.
func (tx *tx) deleteAfterEnd(vm *logv1.VM) {
	if !vm.Spec.GetDeleteAfterEnd() || vm.Deleting {
		return
	}

	status := vm.Status
	wasStopped := !vm.Run && status.Phase == logv1.Phase_PHASE_STOPPED
	hasEnded := record.HasFinished(vm) || wasStopped
	mayHaveStarted := status.Attempt > 0 || vocab.ReasonOf(status) == vocab.Interrupted
	if !mayHaveStarted || !hasEnded {
		return
	}

	vm.Deleting = true
	vm.DeletionCause = logv1.DeletionCause_DELETION_CAUSE_TEMPORARY
	vm.Run = false
	status.Reason = string(vocab.Deleting)
	status.Message = text.DeletedAfterEnd.With(status.Message)

	if record.IsMigrating(vm) {
		tx.abortMigration(vm, text.WasDeleted.With())
	}
}
