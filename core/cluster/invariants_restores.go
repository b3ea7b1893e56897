package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file asserts the invariants of restore.go. invariants.go has the rules for all assertions.

// RestoredStateViolation returns how the first state of a restored cluster still relies on the old one, or "". The restore
// is not a logged decision, so its caller must check this before it stores the state.
func (s *State) RestoredStateViolation() string {
	if s.meta.Generation <= s.earlierGeneration() {
		return fmt.Sprintf("generation %d would follow generation %d", s.meta.Generation, s.earlierGeneration())
	}

	allVMs := func(yield func(*logv1.VM) bool) { s.VMs("", yield) }
	for vm := range allVMs {
		if vm.Placement != nil || vm.Migration != nil {
			return fmt.Sprintf("the VM %s would keep a host", vm.Name)
		}
	}
	for volume := range s.Volumes {
		if volume.NodeId != 0 && !volume.IsDeleting() {
			return fmt.Sprintf("the volume %s would keep a host", volume.Name)
		}
	}
	for node := range s.Nodes {
		if node.Host.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE {
			return fmt.Sprintf("%s would keep its epoch", node.Name)
		}
	}
	return ""
}

// restoreViolation returns how one write of a decision violates an invariant of restores, or "".
func (s *State) restoreViolation(cmd *logv1.Command, change Change) string {
	if next, isVM := change.Record.(*logv1.VM); isVM {
		old, _ := change.previous.(*logv1.VM)
		if old.GetPlacement() == nil {
			return s.earlyPlacementViolation(next)
		}
		return exchangeViolation(cmd, old, next)
	}

	switch old := change.previous.(type) {
	case *logv1.Meta:
		wasAwaited := old.Recovery != nil && !old.Recovery.Confirmed
		if wasAwaited && !s.AwaitsConfirmation() && cmd.GetConfirmOldOff() == nil {
			return "the old machines would count as off without a confirmation"
		}
	case *logv1.ClusterVolume:
		next, _ := change.Record.(*logv1.ClusterVolume)
		if old.GetLocating() != nil {
			return s.locatingViolation(cmd, next)
		}
		return s.stagingViolation(old)
	}
	return ""
}

// earlyPlacementViolation requires that a VM gets no host while it may run in the old cluster, or lacks the data of a volume.
func (s *State) earlyPlacementViolation(vm *logv1.VM) string {
	recovery := s.meta.Recovery
	if vm.Placement == nil || recovery == nil {
		return ""
	}

	isOld := record.OriginOf(vm.Uid).GetGeneration() < s.meta.Generation
	if isOld && !recovery.Confirmed {
		return fmt.Sprintf("%s would be placed although it may run in the old cluster", vm.Name)
	}

	for _, hold := range vm.Volumes {
		volume := s.Volume(hold.Volume)
		if volume.GetLocating() != nil || volume.GetPending().GetPopulateFrom() != nil {
			return fmt.Sprintf("%s would be placed without the data of %s", vm.Name, volume.Name)
		}
	}
	return ""
}

// locatingViolation requires that only an operator settles an unlocated volume while a report is missing. next may be nil.
func (s *State) locatingViolation(cmd *logv1.Command, next *logv1.ClusterVolume) string {
	isSettled := next != nil && next.GetLocating() == nil && !next.IsDeleting()
	switch {
	case !isSettled:
		return ""
	case s.AwaitsConfirmation():
		return fmt.Sprintf("the volume %s would be settled while the old cluster may write to it", next.Name)
	case cmd.GetAcceptVolumes() != nil:
		return ""
	case !next.IsCreated():
		return fmt.Sprintf("the volume %s would give up its files without an operator", next.Name)
	}

	unreported := firstOf(Find[*logv1.Node](s, "", index.Locating))
	if unreported != nil || s.meta.Recovery.GetLacksReports() {
		return fmt.Sprintf("the volume %s would get a file although a machine has not reported", next.Name)
	}
	return ""
}

// stagingViolation requires that a staged volume gets its name only with its data.
func (s *State) stagingViolation(old *logv1.ClusterVolume) string {
	if !old.IsStaged() {
		return ""
	}

	// The uid counts, because the volume is stored again under its new name.
	newest := s.VolumeByUID(old.Uid)
	hasData := old.IsCreated() && old.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_READY
	if newest != nil && !newest.IsStaged() && !hasData {
		return fmt.Sprintf("the volume %s would be restored without its data", newest.Name)
	}
	return ""
}

// exchangeViolation requires that the restore of a backup exchanges no volume under a guest that may run. old has a host.
func exchangeViolation(cmd *logv1.Command, old, next *logv1.VM) string {
	if cmd.GetRestoreBackup() == nil || old.Deallocated {
		return ""
	}

	for _, hold := range old.Volumes {
		isSuccessor := func(other *logv1.VolumeHold) bool { return other.Volume == hold.Volume && other.Uid != hold.Uid }
		if slices.ContainsFunc(next.Volumes, isSuccessor) {
			return fmt.Sprintf("the volume %s would be exchanged while %s may run", hold.Volume, old.Name)
		}
	}
	return ""
}
