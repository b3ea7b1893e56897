package cluster

import (
	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// hostReport applies a host's report. Reports from another epoch or a fenced one are ignored. So are
// repeated observations, and those of another incarnation.
func (tx *tx) hostReport(op *logv1.HostReportOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	if old.GetHost().GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return nil
	}
	if old.Host.Epoch != op.Epoch || old.Host.BootId != op.BootId {
		return nil
	}

	n := copyNode(old)
	if op.Facts != nil {
		tx.recordDiskHang(n, op.Facts)
		n.Host.Facts = op.Facts
	}
	if op.Network != nil {
		tx.recordHostNetwork(n, op.Network)
	}
	tx.recordPrepared(op.NodeId, op.Prepared)
	tx.applyVolumeNews(n, op.Volumes)
	tx.applyKeepReport(n, op.SnapshotsKept, op.SnapshotsMissing)

	n.Host.Shutdown = member.NextShutdown(old.Host.Shutdown, op.Shutdown, tx.index)
	if n.Host.Shutdown != old.Host.Shutdown {
		kind, message := member.ShutdownEvent(n.Host.Shutdown)
		tx.addEvent(kind, "", n.Name, message)
		if isUnresponsive(n) { // Shown then depends on the shutdown
			n.Host.HeardRevision = tx.index
		}
	}

	for _, o := range op.Observations {
		if o.Sequence <= n.Host.Sequence {
			continue
		}
		n.Host.Sequence = o.Sequence
		tx.observeVM(n, o)
	}

	tx.putRecord(nodeKey(n.Id), n)
	if op.Volumes != nil && !n.Lost {
		tx.continueSearch(old, n)
	}
	tx.updateLeasesForFacts(old, op.Facts)
	return nil
}

// updateLeasesForFacts recomputes the leases on a host if its holds_forks has changed, because leaseFor
// depends on it.
func (tx *tx) updateLeasesForFacts(old *logv1.Node, facts *logv1.HostFacts) {
	if facts != nil && facts.GetHoldsForks() != old.GetHost().GetFacts().GetHoldsForks() {
		for _, vm := range tx.placedOn(old.Id) {
			tx.updateLease(vm, old.Id)
		}
	}
}

// observeVM applies one observation to its VM. The caller must store the modified n.
func (tx *tx) observeVM(n *logv1.Node, o *logv1.Observation) {
	vm := tx.VMByUID(o.Uid)
	p := record.PlacementOn(vm, n.Id)
	if p == nil || p.Epoch != n.Host.Epoch || !record.SameIncarnation(p.Incarnation, o.Incarnation) {
		return
	}
	if record.IsStandbyOn(vm, n.Id) {
		tx.observeStandby(n, vm, o)
		return
	}

	// An observation of an earlier assignment frees no placement, because the host has yet to act on the newest one.
	isCurrent := o.AssignmentRevision >= vm.AssignmentRevision
	hasSnapshotResults := tx.observeSnapshots(n, vm, o)
	if o.Removed {
		if !isCurrent {
			return
		}
		switch {
		case vm.Deleting:
			tx.releasePlacement(vm, n, text.HostRemovedVM.With())
		case p.Leaving:
			tx.releasePlacement(vm, n, record.WhyLeft(vm, n.Name))
		}
		return
	}

	vm = copyVM(vm)
	tx.deleteReplaced(vm, o)
	tightenLease(vm.Placement, vm.AssignmentRevision, o)
	tx.observeRestore(n, vm, o.Restored)
	if hasSnapshotResults { // drop the finished snapshot orders from the assignment
		vm.AssignmentRevision = tx.index
		n.Host.Revision = tx.index
	}

	st := tx.observedStatus(vm, o)
	tx.recordFailure(n, vm, o, st)
	tx.recordHealthChange(n, vm, o)
	tx.recordDiskFull(n, vm, o)
	tx.observeRunner(vm, n.Id, o)

	startedNewestSpec := o.SpecGeneration == vm.SpecGeneration && vm.Status.GetSpecGeneration() != vm.SpecGeneration
	if startedNewestSpec {
		tx.shrinkPlacement(vm, n)
	}
	hasStopped := isCurrent && o.Phase == logv1.Phase_PHASE_STOPPED
	staysDown := !vm.Run || record.HasFinished(vm)
	if hasStopped && staysDown && !vm.Deallocated {
		dropOldHolds(vm) // the next start uses the newest spec
		record.Deallocate(vm, n)
	}

	tx.handleStartFailure(n, vm, o, st)
	tx.observeMigration(n, vm, o)
	record.DescribeStop(st, vm, record.IsMigratingOffline(vm), StoppedForMigration(vm), tx.copySite().AwaitsWriter(vm))

	// A finished VM keeps its old status, because the host now reports the order to stop, and no longer how the VM has ended.
	if record.HasFinished(vm) {
		st = clone(vm.Status)
		st.Sequence = o.Sequence
		st.AssignmentRevision = o.AssignmentRevision
	}

	vm.Status = st
	if isCurrent {
		if o.Finished && !vm.Placement.Leaving {
			tx.recordFinished(n, vm)
		}
		tx.deleteAfterEnd(n, vm)
	}
	if vm.Deleting {
		st.Phase = logv1.Phase_PHASE_DELETING
	}
	tx.putRecord(vmKey(vm.Name), vm)
}

// observedStatus returns the status that a VM has according to its host.
func (tx *tx) observedStatus(vm *logv1.VM, o *logv1.Observation) *logv1.VMStatus {
	st := &logv1.VMStatus{
		Phase: o.Phase, Reason: o.Reason, Message: o.Message, ChangeTime: tx.wallTime(),
		Sequence: o.Sequence, AssignmentRevision: o.AssignmentRevision,
		Attempt: o.Attempt, ExitCode: o.ExitCode, Failures: o.Failures, LastFailure: vm.GetStatus().GetLastFailure(),
		SpecGeneration: o.SpecGeneration, BuiltGeneration: o.BuiltGeneration, BuildMessage: o.BuildMessage,
		Health: o.Health, HealthMessage: o.HealthMessage, Replica: network.ObserveReplica(vm.Status, o),
		Boot: o.Boot, FromTemplate: o.FromTemplate,
		BootedMemoryMib: o.BootedMemoryMib, MemoryMib: o.MemoryMib, MemoryMessage: o.MemoryMessage,
	}
	return st
}

// recordFinished records that the current run of vm is over, and orders its host not to start it again. A host
// may forget an exit, so the VM is deallocated only after that order. The caller must store the modified n and vm.
func (tx *tx) recordFinished(n *logv1.Node, vm *logv1.VM) {
	if record.IsMigrating(vm) {
		tx.abortMigration(vm, n, text.WasStopped.With())
	}
	vm.FinishedRun = vm.RunGeneration
	vm.AssignmentRevision = tx.index
	n.Host.Revision = tx.index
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
// the modified vm and n.
func (tx *tx) deleteAfterEnd(n *logv1.Node, vm *logv1.VM) {
	if !vm.Spec.GetDeleteAfterEnd() || vm.Deleting {
		return
	}
	st := vm.Status
	wasStopped := !vm.Run && st.Phase == logv1.Phase_PHASE_STOPPED
	hasEnded := record.HasFinished(vm) || wasStopped
	if st.Attempt == 0 || !hasEnded {
		return
	}

	vm.Deleting = true
	vm.Run = false
	st.Reason = string(vocab.Deleting)
	st.Message = text.DeletedAfterEnd.With(st.Message)
	if record.IsMigrating(vm) {
		tx.abortMigration(vm, n, text.WasDeleted.With())
	}
	vm.AssignmentRevision = tx.index
	n.Host.Revision = tx.index
}
