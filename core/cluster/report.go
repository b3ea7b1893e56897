package cluster

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// hostReport takes over what a host saw. A report of another epoch, or of one
// that is fenced, says nothing about now and is dropped; so is an observation
// that was applied before, or of another incarnation.
func (s *State) hostReport(e *entry, op *logv1.HostReportOp) *logv1.Response {
	old := s.Node(op.NodeId)
	if old.GetHost() == nil || old.Host.Epoch != op.Epoch || old.Host.BootId != op.BootId ||
		old.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return nil
	}
	n := copyNode(old)
	if op.Facts != nil {
		n.Host.Facts = op.Facts
		s.freed()
	}
	s.prepared(e, op.NodeId, op.Prepared)
	s.volumesSeen(e, n, op.Volumes)
	s.snapshotsKept(e, n, op.SnapshotsKept, op.SnapshotsMissing)
	for _, o := range op.Observations {
		if o.Sequence <= n.Host.Sequence {
			continue
		}
		n.Host.Sequence = o.Sequence
		s.observe(e, n, o)
	}
	s.put(nodeKey(n.Id), n)
	s.heldAnew(e, old, op.Facts)
	return nil
}

// heldAnew: whether a host can hold what forks decides the lease of its programs.
func (s *State) heldAnew(e *entry, old *logv1.Node, facts *logv1.HostFacts) {
	if facts != nil && facts.GetHoldsForks() != old.GetHost().GetFacts().GetHoldsForks() {
		s.retarget(e)
	}
}

// observe takes one observation; the node is the caller's own copy.
func (s *State) observe(e *entry, n *logv1.Node, o *logv1.Observation) {
	vm := s.VMByUID(o.Uid)
	p := at(vm, n.Id)
	if p == nil || p.Epoch != n.Host.Epoch || !sameIncarnation(p.Incarnation, o.Incarnation) {
		return
	}
	if other(vm, n.Id) {
		s.observeOther(e, n, vm, o)
		return
	}
	current := o.AssignmentRevision >= vm.AssignmentRevision
	news := s.taken(e, n, vm, o)
	if o.Removed {
		switch {
		case !current:
		case vm.Deleting:
			s.release(e, vm, n, text.HostDeletedIt.With())
		case p.Leaving:
			s.release(e, vm, n, text.HasLeft.With(n.Name, whyLeft(vm)))
		}
		return
	}
	vm = copyVM(vm)
	s.seeDisks(e, n, vm, o)
	tighten(vm.Placement, vm.AssignmentRevision, o)
	s.restored(e, n, vm, o.Restored)
	if news { // what is done is not ordered any more
		vm.AssignmentRevision, n.Host.Revision = e.index, e.index
	}
	st := &logv1.VMStatus{
		Phase: o.Phase, Reason: o.Reason, Message: o.Message, Attempt: o.Attempt,
		ExitCode: o.ExitCode, Failures: o.Failures, ChangeTime: e.time(), Sequence: o.Sequence,
		SpecGeneration: o.SpecGeneration, BuiltGeneration: o.BuiltGeneration, BuildMessage: o.BuildMessage,
		Health: o.Health, HealthMessage: o.HealthMessage, LastFailure: vm.GetStatus().GetLastFailure(),
		BootedMemoryMib: o.BootedMemoryMib, MemoryMib: o.MemoryMib, MemoryMessage: o.MemoryMessage, Warm: o.Warm, AssignmentRevision: o.AssignmentRevision,
	}
	s.felt(e, n, vm, o)
	s.stalled(e, n, vm, o)
	s.failed(e, n, vm, o, st)
	s.builtBy(e, vm, n.Id, o)
	if o.SpecGeneration == vm.SpecGeneration && vm.Status.GetSpecGeneration() != vm.SpecGeneration {
		s.hold(n, vm.Placement, -1) // what the spec before needed more is free
		s.reaccount(vm, nil)
		s.hold(n, vm.Placement, +1)
		unmount(vm)
		s.freed()
	}
	if current && !vm.Run && o.Phase == logv1.Phase_PHASE_STOPPED { // nothing is alive, and what is started next has the newest spec
		unmount(vm)
	}
	s.notStarted(e, n, vm, o, st)
	s.observeMove(e, n, vm, o)
	s.underDrain(n, vm, st)
	if st.Phase == logv1.Phase_PHASE_RUNNING && vm.Status.GetPhase() != st.Phase && n.Drain != nil {
		s.redrain() // it may go live now
	}
	if vm.Status = st; current {
		s.deleteAfterEnd(e, n, vm)
	}
	if vm.Deleting {
		st.Phase = logv1.Phase_PHASE_DELETING
	}
	s.put(vmKey(vm.Name), vm)
}

// deleteAfterEnd deletes a VM that has ended, if it has delete_after_end. Both are the caller's own copies.
func (s *State) deleteAfterEnd(e *entry, n *logv1.Node, vm *logv1.VM) {
	st := vm.Status
	if !vm.Spec.GetDeleteAfterEnd() || vm.Deleting || st.Attempt == 0 || !over(vm) && (vm.Run || st.Phase != logv1.Phase_PHASE_STOPPED) {
		return
	}
	vm.Deleting, vm.Run = true, false
	st.Reason, st.Message = "Deleting", text.DeletedAfterEnd.With(st.Message)
	if moving(vm) {
		s.abandon(e, vm, n, text.WasDeleted.With())
	}
	vm.AssignmentRevision, n.Host.Revision = e.index, e.index
}

func sameIncarnation(a, b *logv1.Incarnation) bool {
	return a.GetGeneration() == b.GetGeneration() && a.GetIndex() == b.GetIndex()
}
