package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
)

// The promises about the number of copies.
const (
	SameCopyCount = "the disks of a VM have the same number of copies"
	FewerIfAsked  = "a volume loses copies only on request"
	endsUnused    = "a replication ends only without a guest"
)

// checkSameCopyCount checks the volumes that a started VM writes. The VM may be nil.
func (w *env) checkSameCopyCount(vm *logv1.VM) {
	if vm == nil || vm.Deallocated || vm.Deleting {
		return
	}

	var counts []int
	for _, hold := range vm.Volumes {
		if !hold.ReadOnly && !hold.Leaving {
			counts = append(counts, copies.Wanted(w.Newest.Volumes[hold.Volume]))
		}
	}

	isWrong := func(count int) bool { return count != counts[0] || count < int(vm.Spec.Copies) }
	if slices.ContainsFunc(counts, isWrong) {
		w.FailRun(SameCopyCount, "index %d: %s asks for %d copies, and its volumes have %v", w.Newest.Index, vm.Name, vm.Spec.Copies, counts)
	}
}

// checkFewerCopies checks a change that lowers the number of copies of a volume, or ends its replication.
func (w *env) checkFewerCopies(old, volume *logv1.ClusterVolume, accepted *logv1.Command) {
	latest := &w.Newest
	if copies.Wanted(volume) < copies.Wanted(old) && !w.asksForCopies(volume, accepted) {
		w.FailRun(FewerIfAsked, "index %d: volume %s had %d copies, and has %d",
			latest.Index, volume.Name, copies.Wanted(old), copies.Wanted(volume))
	}

	endsReplication := old.Replication != nil && volume.Replication == nil
	if !endsReplication {
		return
	}
	for _, machine := range w.holders(volume) {
		if hasWritingGuest(machine.Volumes[volume.Uid]) {
			w.FailRun(endsUnused, "index %d: a guest writes volume %s on %s", latest.Index, volume.Name, machine.Name)
		}
	}
}

// asksForCopies reports whether the newest entry, or the spec of its owner, has a number of copies that a volume satisfies.
func (w *env) asksForCopies(volume *logv1.ClusterVolume, accepted *logv1.Command) bool {
	if op := accepted.GetSetCopyCount(); op != nil {
		return volume.Spec.CopyCount >= op.CopyCount
	}
	for _, vm := range world.SortedValues(w.Newest.VMs) {
		if vm.Uid == volume.Owner && vm.Spec.Copies != 0 {
			return volume.Spec.CopyCount >= vm.Spec.Copies
		}
	}

	// A named volume follows a change in the spec of a VM that has held it.
	return slices.ContainsFunc(w.Newest.ChangedVMs, func(change newest.VMChange) bool {
		hadVolume := change.Old != nil && change.New != nil && newest.Holds(change.Old, volume)
		return hadVolume && change.New.Spec.Copies != change.Old.Spec.Copies && volume.Spec.CopyCount >= change.New.Spec.Copies
	})
}

// outlastsCopies reports whether a volume is still replicated, although it has its one copy and only stopped VMs beside it.
func outlastsCopies(state *cluster.State, v *logv1.ClusterVolume) bool {
	for vm := range state.VolumeUses(v.Uid) {
		if !vm.Deallocated || vm.Placement.GetNodeId() != v.NodeId || vm.Migration.GetOther() != nil {
			return false
		}
	}
	return copies.Wanted(v) == 1 && len(v.Copies) == 0
}
