package check

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/shim"
)

// The rules of volumesChecker for log entries:
//   - A VM holds the volumes that its guest has open, and is placed on their host. Only readers share a volume.
//   - An own disk gets another volume only if its owner has named it, or has chosen on_host_loss replace.
//   - No change of a spec removes or shrinks a disk.
//   - The own disks of a VM are deleted with it, unless its user keeps them.
//   - A VM with on_host_loss wait loses its host only if an operator removes that host as lost. The VM then stays stopped.

func (ck *volumesChecker) onEntry(w *env, n *newest.State, accepted *logv1.Command) {
	ck.recordDeletions(w, n, accepted)

	for _, change := range n.ChangedVolumes {
		was := w.before.Volume(change.Name)
		if was == nil || was.Revision != change.Old.GetRevision() { // the entry has created the volume, or changes it again
			continue
		}

		is := n.Volumes[change.Name]
		if is.GetOwner() != "" && is.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST {
			ck.lostCopy[is.Uid] = is.Copy
		}

		hasEnded := is.GetUid() != was.Uid || is.Deleting
		if hasEnded && was.Owner != "" {
			ck.recordUnwanted(was)
			ck.onDiskEnd(w, was, accepted)
		}
		if hasEnded || is.NodeId != was.NodeId {
			ck.checkHolders(w, n, was)
		}
	}

	for _, change := range n.ChangedVMs {
		ck.checkHolds(w, n, n.VMs[change.Name])
		if change.Old == nil {
			continue
		}

		for _, g := range w.RunningGuests[change.Old.Uid] {
			ck.checkGuestHolds(w, g)
		}
		if change.New.GetUid() == change.Old.Uid {
			checkSpecKeepsDisks(w, change)
			ck.checkKeepsHost(w, change.Old, change.New)
		}
	}
}

// recordDeletions records the volumes that an entry may delete: by their name, or with a VM that is gone.
func (ck *volumesChecker) recordDeletions(w *env, n *newest.State, accepted *logv1.Command) {
	if v := w.before.Volume(accepted.GetDeleteVolume().GetName()); v != nil {
		ck.deleted[v.Uid] = true
		ck.gaveUp[v.Uid] = v.Owner != "" // a later spec may have a new disk with that name
	}

	for _, change := range n.ChangedVMs {
		vm := change.Old
		if vm == nil {
			continue
		}

		keepsDisks := vm.KeepDisks
		if op := accepted.GetDeleteVm(); op.GetName() == change.Name {
			ck.withVolumes[vm.Uid] = ck.withVolumes[vm.Uid] || op.Volumes
			keepsDisks = keepsDisks || (op.KeepDisks && !vm.Deleting)
		}
		if change.New.GetUid() != vm.Uid {
			ck.onVMGone(w, n, vm, keepsDisks)
		}
	}
}

// onVMGone records the volumes that go with a VM, and checks that none of its own disks remains.
func (ck *volumesChecker) onVMGone(w *env, n *newest.State, vm *logv1.VM, keepsDisks bool) {
	for _, hold := range vm.Volumes {
		// With delete_after_end, a VM takes only the volumes of its image along.
		isTemporary := vm.Spec.DeleteAfterEnd && strings.HasPrefix(cmp.Or(ck.firstUID[hold.Uid], hold.Uid), vm.Uid+".")
		isWritten := hold.OwnDisk == "" && !hold.ReadOnly && !hold.Leaving
		if isWritten && (ck.withVolumes[vm.Uid] || isTemporary) {
			ck.deleted[hold.Uid] = true
		}
	}

	for _, v := range ownVolumes(w.before, vm) {
		if keepsDisks {
			ck.gaveUp[v.Uid] = true
		} else {
			ck.deleted[v.Uid] = true
		}
		if is := n.Volumes[v.Name]; is != nil && !is.Deleting {
			w.FailRun(deletesData, "index %d: the volume %s remains after its VM", n.Index, v.Name)
		}
	}
}

// ownVolumes returns the volumes of a VM's own disks, with those that it has dropped or replaced.
func ownVolumes(records newest.Records, vm *logv1.VM) []*logv1.ClusterVolume {
	return newest.Select(records, func(v *logv1.ClusterVolume) bool { return v.Owner == vm.Uid })
}

// onDiskEnd checks that the newest entry may take a volume away from its owner.
func (ck *volumesChecker) onDiskEnd(w *env, v *logv1.ClusterVolume, accepted *logv1.Command) {
	n := &w.Newest
	vm := n.VMByUID(v.Owner)
	if vm == nil || ck.deleted[v.Uid] || v.Replaced || v.Search != nil {
		return
	}

	ck.gaveUp[v.Uid] = true
	key := diskKey(v.Uid, v.Owner, v.Disk)
	isNamed := accepted.GetPower().GetName() == vm.Name && slices.Contains(accepted.GetPower().NewDisks, v.Disk)
	if isNamed || ck.newest[key].uid != v.Uid {
		return
	}

	old := w.before.VM(vm.Name)
	if !client.ChoseReplace(old.Spec) && !client.ChoseReplace(vm.Spec) {
		w.FailRun(newestBytes, "index %d: the disk %s (%s) of %s is replaced, and its owner has not given it up", n.Index, v.Disk, v.Uid, vm.Name)
	}

	p := old.Placement
	host := n.Nodes[p.GetNodeId()].GetHost()
	hasHost := host.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && host.Epoch == p.Epoch
	switch {
	case !hasHost:
		ck.replaced[key] = append(ck.replaced[key], lastWrite{uid: v.Uid, node: v.NodeId})
	case p.Leaving:
		w.CountEvent("OrphanedDisk")
	default:
		w.FailRun(newestBytes, "index %d: the disk %s (%s) of %s is replaced without a move or the loss of %s", n.Index, v.Disk, v.Uid, vm.Name, p.Node)
	}
}

// checkSpecKeepsDisks checks that a new spec has each disk of the old one, with at least its size.
func checkSpecKeepsDisks(w *env, change newest.VMChange) {
	if change.Old.Spec == change.New.Spec {
		return
	}

	boot := change.Old.Spec.GetBoot()
	for _, disk := range boot.GetDisks() {
		isImage := boot.Program != nil && disk.ReadOnly && disk.Source != nil // has no bytes of the VM
		if isImage && strings.HasPrefix(disk.Name, "files-") {
			continue // the copy for a mount goes with that mount
		}

		mayShrink := isImage && disk.Name == "root"
		isKept := slices.ContainsFunc(change.New.Spec.GetBoot().GetDisks(), func(next *blixardv1.Disk) bool {
			return next.Name == disk.Name && (mayShrink || next.SizeMiB() >= disk.SizeMiB())
		})
		if !isKept {
			w.FailRun(keepsBytes, "index %d: %s has lost its disk %s, or a part of it, by a change of its spec", w.Newest.Index, change.Name, disk.Name)
		}
	}
}

// checkGuestHolds checks that a guest's VM holds its open volumes in the newest state.
func (ck *volumesChecker) checkGuestHolds(w *env, g *world.Guest) {
	if w.isOutsideCluster(g) {
		return
	}

	vm := w.Newest.VMByUID(g.Instance.UID)
	for _, mount := range g.Mounts {
		isHeld := slices.ContainsFunc(vm.GetVolumes(), func(h *logv1.VolumeHold) bool {
			return h.Uid == mount.Volume.Uid && (!h.ReadOnly || mount.ReadOnly)
		})
		if !isHeld {
			w.FailRun(stillHolds, "index %d: %s lives on %s with volume %s (read-only: %t), which its VM does not have",
				w.Newest.Index, g.Instance, g.Machine.Name, mount.Volume.Name, mount.ReadOnly)
		}
	}
}

// checkHolders calls checkHolds for the VMs that may hold a volume.
func (ck *volumesChecker) checkHolders(w *env, n *newest.State, v *logv1.ClusterVolume) {
	if v.Owner != "" {
		ck.checkHolds(w, n, n.VMByUID(v.Owner))
		return
	}

	for _, vm := range world.SortedValues(n.VMs) {
		if newest.Holds(vm, v) {
			ck.checkHolds(w, n, vm)
		}
	}
}

// checkHolds checks the holds of a VM, which may be nil.
func (ck *volumesChecker) checkHolds(w *env, n *newest.State, vm *logv1.VM) {
	for _, hold := range vm.GetVolumes() {
		w.checks["volumes"]++
		v := n.Volumes[hold.Volume]
		if v.GetUid() != hold.Uid || v.Deleting {
			w.FailRun(stillHolds, "index %d: %s has volume %s (%s), which is gone or is going", n.Index, vm.Name, hold.Volume, hold.Uid)
			continue
		}
		if p := vm.Placement; p != nil && v.NodeId != p.NodeId && v.Replication == nil { // see checkUsesWriters
			w.FailRun(withVolume, "index %d: %s is placed on %s, and its volume %s is on node %d", n.Index, vm.Name, p.Node, v.Name, v.NodeId)
		}

		if v.Owner == "" {
			checkSharedByReaders(w, n, vm, hold)
		} else if v.Owner != vm.Uid || v.Disk != hold.OwnDisk {
			w.FailRun(oneWriter, "index %d: %s holds %s as its disk %q", n.Index, vm.Name, v.Name, hold.OwnDisk)
		}
	}
}

// checkSharedByReaders checks the other holds of a named volume. A deallocated VM has no guest, as capacityChecker checks.
func checkSharedByReaders(w *env, n *newest.State, vm *logv1.VM, hold *logv1.VolumeHold) {
	if vm.Deallocated {
		return
	}

	conflicts := func(theirs *logv1.VolumeHold) bool {
		return theirs.Uid == hold.Uid && !(theirs.ReadOnly && hold.ReadOnly)
	}
	for _, other := range world.SortedValues(n.VMs) {
		if other != vm && !other.Deallocated && slices.ContainsFunc(other.Volumes, conflicts) {
			w.FailRun(oneWriter, "index %d: %s and %s hold volume %s, and one of them writes", n.Index, vm.Name, other.Name, hold.Volume)
		}
	}
}

// checkKeepsHost checks a change of a VM that waits for its host.
func (ck *volumesChecker) checkKeepsHost(w *env, old, vm *logv1.VM) {
	if old.Placement == nil || vm.Deleting || isSamePlacement(old, vm) {
		return
	}
	if !staysOnHost(old) || !staysOnHost(vm) || ck.mayLeaveHost(w, old, vm) {
		return
	}

	index := w.Newest.Index
	if vm.Run {
		w.FailRun(keepsHost, "index %d: %s starts without its volumes, on node %d", index, vm.Name, vm.Placement.GetNodeId())
	}
	if !w.clients.RemovedAsLost[old.Placement.NodeId] {
		w.FailRun(keepsHost, "index %d: %s waits for %s, which was not removed, and is not placed there any more", index, vm.Name, old.Placement.Node)
	}
}

// mayLeaveHost reports whether a VM that has lost its placement leaves no data behind.
func (ck *volumesChecker) mayLeaveHost(w *env, old, vm *logv1.VM) bool {
	hasSwitched := vm.Migration != nil && vm.Placement.GetIncarnation().GetIndex() == vm.Migration.Id
	isOrderedOff := old.Migration.GetOffline() && old.Migration.State == logv1.MigrationState_MIGRATION_STATE_LEAVING

	was := old.Placement.Incarnation
	hasNeverRun := old.Placement.UnlessRun && !ck.ran[shim.Instance{UID: old.Uid, Generation: was.Generation, Index: was.Index}]

	return hasSwitched || hasNeverRun || (isOrderedOff && len(old.Volumes) == 0) || w.mayLeaveWithCopies(old)
}

// hasLocalData reports whether a simulated VM keeps data on its host.
func hasLocalData(s *blixardv1.VMSpec) bool {
	if len(s.GetVolumes()) > 0 || s.GetProcess() != nil || s.GetFlake() != nil {
		return true
	}
	return len(s.GetNixos().GetDisks()) > 0 || slices.ContainsFunc(s.GetBoot().GetDisks(), func(d *blixardv1.Disk) bool { return !d.ReadOnly })
}

// staysOnHost reports whether a VM waits for its host when that is lost.
func staysOnHost(vm *logv1.VM) bool {
	if record.IsTiedByShare(vm) {
		return true
	}
	if how := vm.GetSpec().GetOnHostLoss(); how != blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED {
		return how == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	return hasLocalData(vm.GetSpec()) && len(vm.GetCopyNodes()) == 0
}

// recordUnwanted notes the earlier orders to delete copies of a volume, which a host may carry out after the record is gone.
func (ck *volumesChecker) recordUnwanted(v *logv1.ClusterVolume) {
	for _, c := range v.Copies {
		if c.Removing {
			ck.unwanted = append(ck.unwanted, fileID{v.Uid, c.NodeId, c.Copy})
		}
	}
}
