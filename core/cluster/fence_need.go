package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A fence ends the suspended VMs of a host, which could otherwise continue. So the leader first tries the fence in a
// copy of the state, and proposes it only if that gets something done.

// ReturnGrace is how long the leader waits for silent hosts after other hosts, or the quorum, have returned, in nanoseconds.
// The links of a switch that has rebooted come up one by one.
const ReturnGrace = 30 * record.Second

// IsFenceAwaited reports whether something waits for the short fence of a suspect host with an active epoch: a VM that
// can start elsewhere, a move, a stop, a deletion, a recovery, or the replacement of a copy. now is the logged time.
// silence is a lower bound on the time since the host's last Sync, in nanoseconds. The state stays as it is.
//
// For ReturnGrace, a host that has returned during this silence doesn't count as a place to go. Nothing waits for a host
// before its HostState.spared_until. A new boot and the removal of the node need the fence anyway, and are not covered.
func (s *State) IsFenceAwaited(node *logv1.Node, now uint64, silence int64) bool {
	if now < node.Host.SparedUntil {
		return false
	}

	trial := s.newTrial()
	trial.meta.LoggedTime = max(trial.meta.LoggedTime, now)
	trial.hideHostsReturnedAfter(node)

	vms := trial.placedOn(node.Id)
	if slices.ContainsFunc(vms, func(vm *logv1.VM) bool { return trial.awaitsRelease(vm, node) }) {
		return true
	}

	volumes := slices.Concat(trial.volumesOf(node.Id), trial.copiesOf(node.Id))
	trial.applyFence(&logv1.FenceOp{NodeId: node.Id, Epoch: node.Host.Epoch, Term: trial.term, WaitedNs: trial.WindowOf(node, false)})
	return slices.ContainsFunc(vms, trial.placesReleased) || trial.replacesCopy(node, volumes, silence)
}

// hideHostsReturnedAfter makes the hosts suspect again that have returned lately, and after a host has become suspect.
func (tx *tx) hideHostsReturnedAfter(silent *logv1.Node) {
	var returned []*logv1.Node
	for node := range tx.Nodes {
		returnedAt := node.Host.GetReturnedAt()
		isRecent := returnedAt != 0 && tx.meta.LoggedTime < returnedAt+ReturnGrace
		if isRecent && node.Host.HeardRevision > silent.Host.HeardRevision {
			returned = append(returned, node)
		}
	}

	for _, node := range returned {
		node = copyNode(node)
		node.Host.Suspect = true
		node.Host.Lapsed = false
		tx.putRecord(nodeKey(node.Id), node)
	}
}

// awaitsRelease reports whether an order for a VM on a silent host can only be completed by a fence.
func (s *State) awaitsRelease(vm *logv1.VM, node *logv1.Node) bool {
	if vm.Deleting {
		return true
	}

	// The VM can't move again until both ends of a migration are settled. The other end may be settled already.
	if other := vm.GetMigration().GetOther(); other != nil {
		otherEnd := other.NodeId
		if otherEnd == node.Id {
			otherEnd = vm.Placement.GetNodeId()
		}
		if otherEnd == 0 || !isUnresponsive(s.Node(otherEnd)) {
			return true
		}
	}
	if record.IsStandbyOn(vm, node.Id) {
		return false
	}

	// A recovery, or a writer elsewhere.
	if len(vm.CopyNodes) > 0 && s.copySite().MustLeave(vm) {
		return true
	}

	// Whether a VM that should run gains by a fence is shown by its placement afterwards. With a long lease, only the
	// long fence releases it, and that follows the short one.
	hasShortLease := vm.Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT
	isLeaving := vm.Placement.Leaving && !needsHostToLeave(vm)
	if !hasShortLease {
		return isLeaving
	}
	if vm.Run && !record.HasFinished(vm) {
		return false
	}

	isStopping := !record.HasEnded(vm)
	return isStopping || isLeaving || node.Drain != nil
}

// placesReleased reports whether a VM, which was placed before a fence, gets another host after it.
func (tx *tx) placesReleased(before *logv1.VM) bool {
	vm := tx.VMByUID(before.Uid)
	if vm == nil || !record.NeedsHost(vm) {
		return false
	}

	tx.placeWaiting(vm, nil)
	return tx.VMByUID(before.Uid).GetPlacement() != nil
}

// replacesCopy reports whether one of the volumes that had a file on a host gets a copy on a further host after its fence.
func (tx *tx) replacesCopy(node *logv1.Node, volumes []*logv1.ClusterVolume, silence int64) bool {
	tx.repairCopies()

	// The absence of a writer is counted only after its fence, when a mirror has been promoted.
	absence := int64(tx.meta.Settings.GetCopyAbsenceMs()) * record.Millisecond
	if silence >= absence {
		tx.meta.LoggedTime += uint64(absence)
		tx.touchCopiesOn(node.Id)
		tx.repairCopies()
	}

	return slices.ContainsFunc(volumes, func(before *logv1.ClusterVolume) bool {
		return slices.ContainsFunc(tx.Volume(before.Name).GetCopies(), func(c *logv1.VolumeCopy) bool {
			return c.NodeId != before.NodeId && copies.On(before, c.NodeId) == nil
		})
	})
}
