package cluster

import (
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// applyFence ends a host's epoch, and releases the VMs that can no longer be running.
//
// The command asserts that its leader granted the epoch nothing for the whole window, and nothing
// after queueing it. The assertion holds only in that leader's term. An entry that was decided while the
// fence was queued may also have loosened a lease, which lengthens the window. In both cases the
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
	if !op.Off && op.WaitedNs < tx.FenceWindowOf(old, op.Long) {
		mark.Reach("leases: a lease is loosened between the proposal of a fence and its entry")
		return nil
	}

	// A response of the host has cleared the confirmation, or an earlier fence has used it.
	if op.Off && !old.Host.Off {
		mark.Reach("leases: a fence finds that its host is no longer declared off")
		return nil
	}

	// The long fence must follow the short one, and neither is applied twice.
	from, to := fenceTransition(op, old.Host.EpochState)
	if old.Host.EpochState != from {
		return nil
	}

	// The fence is stored first, because the later steps read the stored node. An aborted move, for example, keeps
	// its copy in the trash only if the source does not respond.
	node := clone(old)
	tx.markFenced(node, to)
	tx.putRecord(nodeKey(node.Id), node)
	tx.abortMigrationsOn(node)

	node = copyNode(node) // the stored record is immutable
	if node.Lost {
		tx.releaseLost(node)
	} else {
		tx.releaseFenced(node, op)
		tx.putRecord(nodeKey(node.Id), node)
	}
	tx.touchCopiesOn(node.Id)
	return nodeResponse(node)
}

// fenceTransition returns the state of the epoch that a fence requires, and the state that it sets.
func fenceTransition(op *logv1.FenceOp, current logv1.EpochState) (from, to logv1.EpochState) {
	switch {
	case op.Off: // the operator's confirmation holds in every state
		return current, logv1.EpochState_EPOCH_STATE_OFF
	case op.Long:
		return logv1.EpochState_EPOCH_STATE_FENCED, logv1.EpochState_EPOCH_STATE_FENCED_LONG
	}
	return logv1.EpochState_EPOCH_STATE_ACTIVE, logv1.EpochState_EPOCH_STATE_FENCED
}

// markFenced sets the state of a host's epoch, and adds the event. The caller must store the modified node.
func (tx *tx) markFenced(node *logv1.Node, state logv1.EpochState) {
	host := node.Host
	host.EpochState = state
	host.LivenessRevision = tx.index
	host.Lapsed = false
	host.FenceGraceUntil = 0
	if host.SilentSince == nil { // the host was never marked as suspect
		shortWindowNs := tx.FenceWindowOf(node, false)
		host.SilentSince = tx.timeBefore(shortWindowNs)
	}

	if state == logv1.EpochState_EPOCH_STATE_OFF {
		host.Off = false // the fence has used the confirmation
		tx.addEvent(vocab.EventHostFenced, "", node.Name, text.HostFencedOff.With(host.Epoch))
	} else {
		tx.addEvent(vocab.EventHostFenced, "", node.Name, text.HostFenced.With(host.Epoch))
	}
}

// abortMigrationsOn aborts the migrations from and to a fenced host. None of them could complete, because a
// switch requires active epochs on both hosts.
func (tx *tx) abortMigrationsOn(node *logv1.Node) {
	for _, vm := range tx.placedOn(node.Id) {
		if record.IsMigrating(vm) {
			mark.ReachIf(vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER, "migrations: a host is fenced after the hand-over")
			tx.runTask(task{kind: ReleaseTask, vm: vm.Name}, func() {
				vm = copyVM(vm)
				tx.abortMigration(vm, text.WasLost.With(node.Name))
				tx.putRecord(vmKey(vm.Name), vm)
			})
		}
	}
}

// releaseFenced releases the VMs that a fence ends on a host that may return, and marks the others
// as unreachable. The caller must store the modified node.
func (tx *tx) releaseFenced(node *logv1.Node, op *logv1.FenceOp) {
	for _, vm := range tx.placedOn(node.Id) {
		tx.runTask(task{kind: ReleaseTask, vm: vm.Name}, func() { tx.releaseFencedVM(vm, node, op) })
	}
}

func (tx *tx) releaseFencedVM(vm *logv1.VM, node *logv1.Node, op *logv1.FenceOp) {
	if record.IsMigrationStandbyOn(vm, node.Id) {
		if tx.isFencedFor(node, vm) {
			tx.releaseStandby(copyVM(vm), node, text.HostLost.With(node.Name))
		}
		return
	}

	// Every fence outlasts a SHORT lease. A machine that was off runs nothing, so a VM stays only for its data or its policy.
	hasShortLease := record.EnforcedLease(vm, node) == logv1.LeaseClass_LEASE_CLASS_SHORT
	mayLeaveOffHost := op.Off && !record.WaitsForHost(vm)
	if hasShortLease || mayLeaveOffHost {
		vm, _ = tx.cancelRestore(vm, node, text.RestoreHostLost)
		tx.releasePlacement(vm, node, text.HostLost.With(node.Name))
		return
	}

	// The fence replaces the acknowledgement of a removal, which the host can no longer send.
	awaitsOnlyRemoval := isBeingRemoved(vm) && !needsHostToLeave(vm)
	if awaitsOnlyRemoval && tx.isFencedFor(node, vm) {
		tx.releasePlacement(vm, node, text.HostLostDeleting.With(node.Name))
		return
	}

	// The VM stays. The long fence marks nothing, because the short one has done so.
	keepsStatus := vm.Deleting || record.HasFinished(vm) || node.Host.Shutdown.GetComplete()
	if !keepsStatus && !op.Long {
		tx.markHostLoss(clone(vm), node, op.Off)
	}
}

// markHostLoss stores a VM that stays on its fenced host as unreachable. vm must be a copy.
func (tx *tx) markHostLoss(vm *logv1.VM, node *logv1.Node, isOff bool) {
	vm.HostLoss = lossOf(vm, node)
	if vm.HostLoss != nil {
		tx.addEvent(vocab.EventVMHostLost, vm.Name, node.Name, text.HostLostVMStays.With(record.DescribeSilence(node)))
	}

	message := text.HostLostMayRun.With(node.Name)
	if isOff {
		message = text.HostOffHasDisks.With(node.Name)
	}
	if vm.Restore != nil {
		message += "; " + text.SnapshotIsThereToo.With(vm.Restore.Name)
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

	// Only an operator's confirmation ends a VM without a lease.
	return n.Host.EpochState >= logv1.EpochState_EPOCH_STATE_OFF
}

// baseLeaseMs returns the cluster's short lease or, if long, the longest lease in the settings.
func (s *State) baseLeaseMs(long bool) uint32 {
	if long {
		return max(s.meta.Settings.GetLeaseMs(), s.meta.Settings.GetLongLeaseMs())
	}
	return s.meta.Settings.GetLeaseMs()
}

// MinFenceWindow returns the window of an empty host in O(1), as a lower bound for FenceWindowOf.
func (s *State) MinFenceWindow(long bool) int64 {
	return record.FenceWindow(s.meta.Settings, s.baseLeaseMs(long))
}

// FenceWindowOf returns how long the leader must wait after a host's last grant before fencing it, in
// nanoseconds of the leader's clock. The window covers SHORT leases or, if long, all leases. The
// window grows as soon as a lease is loosened, and shrinks only when the host acknowledges a shorter
// one.
func (s *State) FenceWindowOf(n *logv1.Node, long bool) int64 {
	// After a complete shutdown no VM has a process, and none starts until the state has changed.
	if n.Host.GetShutdown().GetComplete() {
		return s.MinFenceWindow(long)
	}

	longestMs := s.baseLeaseMs(long)
	s.Placed(n.Id, func(vm *logv1.VM) bool {
		placed := record.PlacementOn(vm, n.Id)
		if long || placed.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
			longestMs = max(longestMs, placed.LeaseMs)
		}
		return true
	})
	return record.FenceWindow(s.meta.Settings, longestMs)
}
