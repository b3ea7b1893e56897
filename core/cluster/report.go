package cluster

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// hostReport applies a host's report. Reports from another epoch or a fenced one are ignored. So are
// repeated observations, and those of another incarnation.
func (s *State) hostReport(e *entry, op *logv1.HostReportOp) *logv1.Response {
	old := s.Node(op.NodeId)
	if old.GetHost() == nil || old.Host.Epoch != op.Epoch || old.Host.BootId != op.BootId ||
		old.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return nil
	}
	n := copyNode(old)
	if op.Facts != nil {
		n.Host.Facts = op.Facts
		s.retryPending()
	}
	s.recordPrepared(e, op.NodeId, op.Prepared)
	s.applyVolumeNews(e, n, op.Volumes)
	s.applyKeepReport(e, n, op.SnapshotsKept, op.SnapshotsMissing)
	for _, o := range op.Observations {
		if o.Sequence <= n.Host.Sequence {
			continue
		}
		n.Host.Sequence = o.Sequence
		s.observeVM(e, n, o)
	}
	s.putRecord(nodeKey(n.Id), n)
	s.updateLeasesForFacts(e, old, op.Facts)
	return nil
}

// updateLeasesForFacts recomputes the leases if a host's holds_forks has changed, because leaseFor
// depends on it.
func (s *State) updateLeasesForFacts(e *entry, old *logv1.Node, facts *logv1.HostFacts) {
	if facts != nil && facts.GetHoldsForks() != old.GetHost().GetFacts().GetHoldsForks() {
		s.updateLeases(e)
	}
}

// observeVM applies one observation to its VM. The caller must store the modified n.
func (s *State) observeVM(e *entry, n *logv1.Node, o *logv1.Observation) {
	vm := s.VMByUID(o.Uid)
	p := placementOn(vm, n.Id)
	if p == nil || p.Epoch != n.Host.Epoch || !sameIncarnation(p.Incarnation, o.Incarnation) {
		return
	}
	if isStandbyOn(vm, n.Id) {
		s.observeStandby(e, n, vm, o)
		return
	}
	current := o.AssignmentRevision >= vm.AssignmentRevision
	news := s.observeSnapshots(e, n, vm, o)
	if o.Removed {
		switch {
		case !current:
		case vm.Deleting:
			s.releasePlacement(e, vm, n, text.HostDeletedIt.With())
		case p.Leaving:
			s.releasePlacement(e, vm, n, text.HasLeft.With(n.Name, whyLeft(vm)))
		}
		return
	}
	vm = copyVM(vm)
	s.observeDisks(e, n, vm, o)
	tightenLease(vm.Placement, vm.AssignmentRevision, o)
	s.observeRestore(e, n, vm, o.Restored)
	if news { // drop the finished snapshot orders from the assignment
		vm.AssignmentRevision, n.Host.Revision = e.index, e.index
	}
	st := &logv1.VMStatus{
		Phase: o.Phase, Reason: o.Reason, Message: o.Message, Attempt: o.Attempt,
		ExitCode: o.ExitCode, Failures: o.Failures, ChangeTime: e.wallTime(), Sequence: o.Sequence,
		SpecGeneration: o.SpecGeneration, BuiltGeneration: o.BuiltGeneration, BuildMessage: o.BuildMessage,
		Health: o.Health, HealthMessage: o.HealthMessage, LastFailure: vm.GetStatus().GetLastFailure(),
		BootedMemoryMib: o.BootedMemoryMib, MemoryMib: o.MemoryMib, MemoryMessage: o.MemoryMessage, Warm: o.Warm, AssignmentRevision: o.AssignmentRevision,
	}
	s.recordHealthChange(e, n, vm, o)
	s.recordDiskFull(e, n, vm, o)
	s.recordFailure(e, n, vm, o, st)
	s.observeRunner(e, vm, n.Id, o)
	if o.SpecGeneration == vm.SpecGeneration && vm.Status.GetSpecGeneration() != vm.SpecGeneration {
		s.shrinkPlacement(vm, n)
	}
	if current && !vm.Run && o.Phase == logv1.Phase_PHASE_STOPPED { // nothing runs, and the next start uses the newest spec
		dropOldHolds(vm)
	}
	s.handleStartFailure(e, n, vm, o, st)
	s.observeMove(e, n, vm, o)
	s.explainStop(n, vm, st)
	if st.Phase == logv1.Phase_PHASE_RUNNING && vm.Status.GetPhase() != st.Phase && n.Drain != nil {
		s.retryDrains() // a running VM can migrate live
	}
	if vm.Status = st; current {
		s.recordFinished(vm, o.Finished && !vm.Placement.Leaving)
		s.deleteAfterEnd(e, n, vm)
	}
	if vm.Deleting {
		st.Phase = logv1.Phase_PHASE_DELETING
	}
	s.putRecord(vmKey(vm.Name), vm)
}

// recordFinished records in vm whether its current run is over. A drain doesn't move a finished VM.
func (s *State) recordFinished(vm *logv1.VM, finished bool) {
	if finished == HasFinished(vm) {
		return
	}
	if vm.FinishedRun = 0; finished {
		vm.FinishedRun = vm.RunGeneration
	}
	s.retryDrains()
}

// shrinkPlacement releases what only the earlier specs of a VM needed. The caller must store the
// modified vm and n.
func (s *State) shrinkPlacement(vm *logv1.VM, n *logv1.Node) {
	s.accountPlacement(n, vm.Placement, -1)
	s.resizePlacement(vm, nil)
	s.accountPlacement(n, vm.Placement, +1)
	dropOldHolds(vm)
	s.retryPending()
}

// deleteAfterEnd starts the deletion of an ended VM that has delete_after_end. The caller must store
// the modified vm and n.
func (s *State) deleteAfterEnd(e *entry, n *logv1.Node, vm *logv1.VM) {
	st := vm.Status
	if !vm.Spec.GetDeleteAfterEnd() || vm.Deleting || st.Attempt == 0 || !HasFinished(vm) && (vm.Run || st.Phase != logv1.Phase_PHASE_STOPPED) {
		return
	}
	vm.Deleting, vm.Run = true, false
	st.Reason, st.Message = "Deleting", text.DeletedAfterEnd.With(st.Message)
	if isMovingLive(vm) {
		s.abortMigration(e, vm, n, text.WasDeleted.With())
	}
	vm.AssignmentRevision, n.Host.Revision = e.index, e.index
}

func sameIncarnation(a, b *logv1.Incarnation) bool {
	return a.GetGeneration() == b.GetGeneration() && a.GetIndex() == b.GetIndex()
}
