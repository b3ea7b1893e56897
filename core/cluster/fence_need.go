package cluster

import (
	"math"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A fence ends the suspended VMs of a host, which could otherwise continue. So the leader first tries the fence in a
// copy of the state, and proposes it only if that gets something done that a second copy without the fence does not.

// ReturnGrace is how long the leader waits for silent hosts after other hosts, or the quorum, have returned, in nanoseconds.
// The links of a switch that has rebooted come up one by one.
const ReturnGrace = 30 * record.Second

// IsFenceAwaited reports whether something waits for the short fence of a suspect host with an active epoch: a VM that
// can start elsewhere, a move, a stop, a deletion, a recovery, or the replacement of a copy. now is the logged time.
// silence is a lower bound on the time since the host's last heartbeat, in nanoseconds. The state stays as it is.
//
// For ReturnGrace, a host that has returned during this silence doesn't count as a place to go. Nothing waits for a host
// before its HostState.fence_grace_until. A new boot and the removal of the node need the fence anyway, and are not covered.
func (s *State) IsFenceAwaited(node *logv1.Node, now uint64, silence int64) bool {
	if now < node.Host.FenceGraceUntil {
		return false
	}

	vms := s.placedOn(node.Id)
	volumes := slices.Concat(s.volumesOf(node.Id), s.copiesOf(node.Id))
	if len(vms) == 0 && len(volumes) == 0 {
		return false
	}

	trial := s.newFenceTrial(node, now)

	// The long fence needs the short one, and follows it at once if its window has passed.
	hasLongWindowPassed := silence >= s.FenceWindowOf(node, true)
	awaitsFence := func(vm *logv1.VM) bool {
		lease := record.EnforcedLease(vm, node)
		isReleasable := lease == logv1.LeaseClass_LEASE_CLASS_SHORT || (lease == logv1.LeaseClass_LEASE_CLASS_LONG && hasLongWindowPassed)
		return trial.awaitsAbort(vm, node) || (isReleasable && trial.awaitsRelease(vm, node))
	}
	if slices.ContainsFunc(vms, awaitsFence) {
		return true
	}

	trial.tryFence(node, false)
	if hasLongWindowPassed {
		trial.tryFence(node, true)
	}
	trial.repairCopies()

	// A trial also takes the steps that are due anyway. Suppose that a user frees space on another host, and the leader
	// tries the fence before its next RepairCopiesOp or PlaceOp. The trial then uses that space, although nothing has
	// waited for the fence. So a step counts only if it is missing from a second trial, which has no fence.
	unfenced := s.newFenceTrial(node, now)
	unfenced.touchCopiesOn(node.Id)
	unfenced.repairCopies()

	// A VM may also wait for a volume that a stopped one holds there.
	for _, volume := range volumes {
		for user := range s.VolumeUses(volume.Uid) {
			if user.Placement == nil {
				vms = append(vms, user)
			}
		}
	}

	isPlacedByFence := func(vm *logv1.VM) bool { return trial.placesWaiting(vm) && !unfenced.placesWaiting(vm) }
	return slices.ContainsFunc(vms, isPlacedByFence) || s.replacesCopy(trial, unfenced, node, volumes, silence)
}

// newFenceTrial returns a trial at the logged time now, in which the hosts that have just returned are no place to go.
func (s *State) newFenceTrial(silent *logv1.Node, now uint64) *tx {
	trial := s.newTrial()
	trial.meta.LoggedTime = max(trial.meta.LoggedTime, now)
	trial.hideHostsReturnedAfter(silent)
	return trial
}

// tryFence applies the short or the long fence of a host in a trial.
func (tx *tx) tryFence(node *logv1.Node, isLong bool) {
	tx.applyFence(&logv1.FenceOp{NodeId: node.Id, Epoch: node.Host.Epoch, Term: tx.term, Long: isLong, WaitedNs: math.MaxInt64})
}

// hideHostsReturnedAfter makes the hosts suspect again that have returned lately, and after a host has become suspect.
func (tx *tx) hideHostsReturnedAfter(silent *logv1.Node) {
	graceStart := tx.meta.LoggedTime - min(tx.meta.LoggedTime, ReturnGrace)

	// The hosts are listed first, because a changed record changes the index.
	var returned []*logv1.Node
	tx.idx.ReturnedHosts.Ascend(sortKey(graceStart+1), func(_ string, id uint64) bool {
		node := tx.Node(id)
		if node.Host.LivenessRevision > silent.Host.LivenessRevision {
			returned = append(returned, node)
		}
		return true
	})

	for _, node := range returned {
		node = copyNode(node)
		node.Host.Suspect = true
		node.Host.Lapsed = false
		tx.putRecord(nodeKey(node.Id), node)
	}
}

// awaitsAbort reports whether a VM is migrating between a silent host and one that responds.
func (s *State) awaitsAbort(vm *logv1.VM, node *logv1.Node) bool {
	return record.IsMigrating(vm) && !s.isOtherEndSilent(vm, node)
}

// isOtherEndSilent reports whether a VM with a placement on a host has a second one, on a host that does not respond.
func (s *State) isOtherEndSilent(vm *logv1.VM, node *logv1.Node) bool {
	other := vm.GetMigration().GetOther()
	if record.IsMigrationStandbyOn(vm, node.Id) {
		other = vm.Placement
	}
	return other != nil && isUnresponsive(s.Node(other.NodeId))
}

// awaitsRelease reports whether a request for a VM can only be completed by the release of its placement on a silent host.
func (s *State) awaitsRelease(vm *logv1.VM, node *logv1.Node) bool {
	if vm.Deleting {
		return true
	}

	// The VM can't move again until both ends of its migration are settled.
	if record.IsMigrationStandbyOn(vm, node.Id) {
		return !s.isOtherEndSilent(vm, node)
	}

	// A recovery, or a writer elsewhere.
	if len(vm.CopyNodes) > 0 && s.copyView().MustLeave(vm) {
		return true
	}

	// A one-off gets no other placement, so only a drain or a move waits for its end.
	if isRunningOneOff(vm) && vm.Placement.Lease == logv1.LeaseClass_LEASE_CLASS_SHORT {
		return vm.Placement.Leaving || (node.Drain != nil && !node.Drain.LiveOnly)
	}

	// Whether a VM that should run gains by the fence is shown by its placement afterwards.
	if vm.Run && !record.HasFinished(vm) {
		return false
	}

	// A VM that waits for its host is released only if it is leaving.
	if vm.Placement.Lease != logv1.LeaseClass_LEASE_CLASS_SHORT {
		return vm.Placement.Leaving && !needsHostToLeave(vm)
	}

	// The host may start an ended VM again until it has confirmed the stop, so the VM still has its ports and volumes.
	// The phase doesn't show that: a stopped VM is pending while its disks move, and stays so if its host then falls silent.
	isStopping := !vm.Deallocated
	return isStopping || vm.Placement.Leaving || node.Drain != nil
}

// placesWaiting reports whether a VM lacks a host in a trial, and gets one.
func (tx *tx) placesWaiting(before *logv1.VM) bool {
	vm := tx.VMByUID(before.Uid)
	if vm == nil || !record.NeedsHost(vm) {
		return false
	}

	tx.runTask(task{kind: PlacementTask, vm: vm.Name}, func() { tx.placeWaiting(vm, nil) })
	return tx.VMByUID(before.Uid).GetPlacement() != nil
}

// replacesCopy reports whether a further host gets a copy in a trial that has fenced a host, and none does in the
// unfenced trial. volumes have a file on the fenced host.
func (s *State) replacesCopy(trial, unfenced *tx, node *logv1.Node, volumes []*logv1.ClusterVolume, silence int64) bool {
	// The absence of a writer is counted only after its fence, when a mirror has been promoted.
	absence := int64(s.Settings().GetCopyAbsenceMs()) * record.Millisecond
	if silence >= absence {
		trial.meta.LoggedTime += uint64(absence)
		trial.touchCopiesOn(node.Id)
		trial.repairCopies()

		// All disks of a VM use the same hosts, so a disk without a file on the host may wait for it too.
		volumes = s.withTheirGroups(volumes)
	} else {
		// A mirror that still has time to return is no reason, even if it would follow another disk of its VM to a new host.
		volumes = slices.DeleteFunc(slices.Clone(volumes), func(volume *logv1.ClusterVolume) bool {
			mirror := copies.On(volume, node.Id).GetMirror()
			return mirror != nil && !trial.copyView().IsAbsentTooLong(mirror)
		})
	}

	// The two trials may choose different hosts for the same copy, so the hosts are not compared. If a volume needs
	// one more copy than it gets without the fence, the next call shows that, after the leader has planned the first.
	return slices.ContainsFunc(volumes, func(before *logv1.ClusterVolume) bool {
		// A copy can't be filled while its writer stays on a silent host, although it may follow another disk of its VM.
		hasSource := trial.nodeResponds(trial.Volume(before.Name).GetNodeId())
		return hasSource && trial.hasAddedCopy(before) && !unfenced.hasAddedCopy(before)
	})
}

// hasAddedCopy reports whether a volume has a copy in a trial on a host that had no file of it before.
func (tx *tx) hasAddedCopy(before *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(tx.Volume(before.Name).GetCopies(), func(c *logv1.VolumeCopy) bool {
		return c.NodeId != before.NodeId && copies.On(before, c.NodeId) == nil
	})
}

// withTheirGroups returns some volumes, and those whose copies belong beside theirs. A volume may occur several times.
func (s *State) withTheirGroups(volumes []*logv1.ClusterVolume) []*logv1.ClusterVolume {
	all := slices.Clone(volumes)
	for _, volume := range volumes {
		if volume.Replication != nil {
			group, _ := s.groupOf(volume)
			all = append(all, group.Volumes...)
		}
	}
	return all
}
