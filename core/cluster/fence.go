package cluster

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// applyFence ends a host's epoch, and releases the VMs that can no longer be running.
//
// The entry asserts that its leader granted the epoch nothing for the whole window, and nothing
// after proposing. The assertion holds only if the entry was appended in the proposer's term. An
// entry in between may also have loosened a lease, which lengthens the window. In both cases the
// fence is ignored, and the leader proposes it again.
//
// There are three kinds of fence:
//   - The short fence releases VMs with a SHORT lease. The others stay placed, and become
//     unreachable.
//   - The long fence releases VMs with a LONG lease that are being removed.
//   - The off fence replaces both windows, if the state still has the operator's confirmation
//     (lost.go). All VMs that need not stay on the host are released.
func (tx *tx) applyFence(op *logv1.FenceOp) *logv1.Response {
	// Another leader may have granted a lease since the proposal.
	if op.Term != tx.term {
		return nil
	}

	// The wait proves nothing about the leases of a later epoch.
	old := tx.Node(op.NodeId)
	if old.GetHost() == nil || old.Host.Epoch != op.Epoch {
		return nil
	}

	// A VM whose lease was loosened since the proposal may still run.
	if !op.Off && op.WaitedNs < tx.WindowOf(old, op.Long) {
		return nil
	}

	// A response of the host has cleared the confirmation, or an earlier fence has used it.
	if op.Off && !old.Host.Off {
		return nil
	}

	// The long fence must follow the short one, and neither is applied twice.
	n := clone(old)
	from := logv1.EpochState_EPOCH_STATE_ACTIVE
	to := logv1.EpochState_EPOCH_STATE_FENCED
	switch {
	case op.Off:
		from = n.Host.EpochState
		to = logv1.EpochState_EPOCH_STATE_OFF
	case op.Long:
		from = logv1.EpochState_EPOCH_STATE_FENCED
		to = logv1.EpochState_EPOCH_STATE_FENCED_LONG
	}
	if n.Host.EpochState != from {
		return nil
	}

	n.Host.EpochState = to
	n.Host.HeardRevision = tx.index
	n.Host.Lapsed = false
	if n.Host.SilentSince == nil { // the host was never marked as suspect
		n.Host.SilentSince = tx.timeBefore(tx.WindowOf(n, false))
	}
	if op.Off {
		n.Host.Off = false
		tx.addEvent(vocab.EventHostFenced, "", n.Name, text.HostFencedOff.With(n.Host.Epoch))
	} else {
		tx.addEvent(vocab.EventHostFenced, "", n.Name, text.HostFenced.With(n.Host.Epoch))
	}

	// A switch requires active epochs on both hosts, so no migration from or to this one can complete.
	for _, vm := range tx.placedOn(n.Id) {
		if record.IsMigrating(vm) {
			vm = copyVM(vm)
			tx.abortMigration(vm, n, text.WasLost.With(n.Name))
			tx.putRecord(vmKey(vm.Name), vm)
		}
	}

	if n.Lost {
		tx.releaseLost(n)
	} else {
		tx.releaseFenced(n, op)
		tx.putRecord(nodeKey(n.Id), n)
	}
	tx.touchCopiesOn(n.Id)
	return nodeResponse(n)
}

// releaseFenced releases the VMs that a fence ends on a host that may return, and marks the others
// as unreachable. The caller must store the modified n.
func (tx *tx) releaseFenced(n *logv1.Node, op *logv1.FenceOp) {
	for _, vm := range tx.placedOn(n.Id) {
		switch {
		case record.IsStandbyOn(vm, n.Id):
			if tx.isFencedFor(n, vm) {
				tx.releaseStandby(copyVM(vm), n, text.HostLost.With(n.Name))
			}
		case vm.Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT, op.Off && !record.WaitsForHost(vm):
			vm, _ = tx.cancelRestore(vm, n, text.RestoreHostLost)
			tx.releasePlacement(vm, n, text.HostLost.With(n.Name))
		case tx.isFencedFor(n, vm) && isBeingRemoved(vm) && !needsHostToLeave(vm):
			tx.releasePlacement(vm, n, text.HostLostDeleting.With(n.Name))
		case !vm.Deleting && !op.Long && !n.Host.Shutdown.GetComplete() && !record.HasFinished(vm):
			tx.markHostLoss(clone(vm), n, op.Off)
		}
	}
}

// markHostLoss stores a VM that stays on its fenced host as unreachable. vm must be a copy.
func (tx *tx) markHostLoss(vm *logv1.VM, n *logv1.Node, isOff bool) {
	vm.HostLoss = lossOf(vm, n)
	if vm.HostLoss != nil {
		tx.addEvent(vocab.EventVMHostLost, vm.Name, n.Name, text.HostLostVMStays.With(record.DescribeSilence(n)))
	}

	message := text.HostLostMayRun.With(n.Name)
	if isOff {
		message = text.HostOffHasDisks.With(n.Name)
	}
	if r := vm.Restore; r != nil {
		message += "; " + text.SnapshotIsThereToo.With(r.Name)
	}
	tx.setPhase(vm, logv1.Phase_PHASE_UNREACHABLE, vocab.HostLost, message)
	tx.putRecord(vmKey(vm.Name), vm)
}

// isFencedFor reports whether a fence guarantees that a VM no longer runs on a host where it is placed.
func (s *State) isFencedFor(n *logv1.Node, vm *logv1.VM) bool {
	switch record.EnforcedLease(vm, n) {
	case logv1.LeaseClass_LEASE_CLASS_SHORT:
		return n.Host.EpochState >= logv1.EpochState_EPOCH_STATE_FENCED
	case logv1.LeaseClass_LEASE_CLASS_LONG:
		return n.Host.EpochState >= logv1.EpochState_EPOCH_STATE_FENCED_LONG
	}
	return n.Host.EpochState >= logv1.EpochState_EPOCH_STATE_OFF
}

// baseLeaseMs returns the cluster's short lease or, if long, the longest lease in the settings.
func (s *State) baseLeaseMs(long bool) uint32 {
	if long {
		return max(s.meta.Settings.GetLeaseMs(), s.meta.Settings.GetLongLeaseMs())
	}
	return s.meta.Settings.GetLeaseMs()
}

// LeastWindow returns the window of an empty host in O(1), as a lower bound for WindowOf.
func (s *State) LeastWindow(long bool) int64 {
	return record.FenceWindow(s.meta.Settings, s.baseLeaseMs(long))
}

// WindowOf returns how long the leader must wait after a host's last grant before fencing it, in
// nanoseconds of the leader's clock. The window covers SHORT leases or, if long, all leases. The
// window grows as soon as a lease is loosened, and shrinks only when the host acknowledges a shorter
// one.
func (s *State) WindowOf(n *logv1.Node, long bool) int64 {
	longest := s.baseLeaseMs(long)
	s.Placed(n.Id, func(vm *logv1.VM) bool {
		if p := record.PlacementOn(vm, n.Id); long || p.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
			longest = max(longest, p.LeaseMs)
		}
		return true
	})
	return record.FenceWindow(s.meta.Settings, longest)
}
