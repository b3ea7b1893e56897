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
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/shim"
)

// The rules of volumesChecker for log entries:
//   - A VM holds the volumes that its guest has open, and is placed on their host. Only readers share a volume.
//   - An own disk gets another volume only if its owner has named it, or if it is ephemeral and its owner has chosen replace.
//   - No change of a spec removes or shrinks a disk.
//   - The own disks of a VM are deleted with it, unless its user keeps them.
//   - A copy of a persistent volume is disposable only if it was never complete, or if the source of its move responds.
//   - A VM with on_host_loss wait loses its host only if an operator removes that host as lost. The VM then stays stopped.

func (ck *volumesChecker) onEntry(w *env, latest *newest.State, accepted *logv1.Command) {
	ck.followRestores(w, latest, accepted)
	ck.recordDeletions(w, latest, accepted)
	ck.recordKeptReplace(w, latest, accepted)

	for _, change := range latest.ChangedVolumes {
		checkEphemeralHasNoCopies(w, latest.Volumes[change.Name])
		if change.New.GetLocating() != nil {
			ck.predatesRestore[change.New.Uid] = true
		}
		if change.Old != nil && !change.Old.IsDeleting() && change.New.IsDeleting() {
			ck.checkDeletionBegins(w, change.New)
		}

		old := w.before.Volume(change.Name)
		if old == nil || old.Revision != change.Old.GetRevision() { // the entry has created the volume, or changes it again
			continue
		}
		ck.onVolumeChange(w, old, latest.Volumes[change.Name], accepted)
	}

	for _, change := range latest.ChangedVMs {
		ck.checkHolds(w, latest, latest.VMs[change.Name])
		if change.Old == nil {
			continue
		}

		for _, guest := range w.RunningGuests[change.Old.Uid] {
			ck.checkGuestHolds(w, guest)
		}
		if change.New.GetUid() == change.Old.Uid {
			checkSpecKeepsDisks(w, change, accepted)
			ck.checkKeepsHost(w, change.Old, change.New)
		}
	}
}

// onVolumeChange checks the record under the name of an existing volume after the newest entry. That record may be nil.
func (ck *volumesChecker) onVolumeChange(w *env, old, volume *logv1.ClusterVolume, accepted *logv1.Command) {
	checkStaysPersistent(w, old, volume)
	ck.checkDisposableCopies(w, old, volume)

	if volume.GetOwner() != "" && isLostVolume(volume) {
		ck.lostCopyID[volume.Uid] = volume.CopyId
	}

	if volume != nil && volume.Uid != old.Uid {
		ck.firstUID[volume.Uid] = cmp.Or(ck.firstUID[old.Uid], old.Uid)
	}

	hasEnded := volume == nil || volume.Uid != old.Uid || volume.IsDeleting()
	if hasEnded && old.Owner != "" {
		ck.recordUnwanted(old)
		ck.onDiskEnd(w, old, accepted)
	}
	if hasEnded || volume.NodeId != old.NodeId {
		ck.checkHolders(w, &w.Newest, old)
	}
}

// checkDisposableCopies checks the copies that the newest entry marks as disposable. Such a copy is purged first, and
// that of a failed move skips the trash. volume may be nil.
func (ck *volumesChecker) checkDisposableCopies(w *env, old, volume *logv1.ClusterVolume) {
	isScratch := (old.Ephemeral || volume.GetEphemeral()) && !ck.predatesRestore[old.Uid]
	if volume.GetUid() != old.Uid || isScratch || volume.GetDeleting().GetDisposable() { // checkDeletionBegins has the last case
		return
	}

	for _, before := range old.Copies {
		isNowDisposable := func(c *logv1.VolumeCopy) bool {
			return c.NodeId == before.NodeId && c.CopyId == before.CopyId && isDisposable(c)
		}
		if isDisposable(before) || !slices.ContainsFunc(volume.Copies, isNowDisposable) {
			continue
		}

		if why := whyCopyMatters(w, old, before); why != "" {
			w.FailRun(KeepsInTrash, "index %d: the copy of volume %s on node %d is deleted as disposable, although %s",
				w.Newest.Index, old.Name, before.NodeId, why)
		}
	}
}

func isDisposable(c *logv1.VolumeCopy) bool { return c.GetRemoving().GetDeletion().GetDisposable() }

// whyCopyMatters returns why a copy of a persistent volume may be needed, or "". Both records predate the newest entry.
func whyCopyMatters(w *env, volume *logv1.ClusterVolume, c *logv1.VolumeCopy) string {
	if !c.IsArriving() {
		if mirror := c.GetMirror(); mirror == nil || mirror.JoinedRevision != 0 {
			return "it has been complete"
		}
		return ""
	}

	if !record.Responds(w.Newest.Nodes[volume.NodeId]) {
		return "the source of its move does not respond"
	}
	return ""
}

// isLostVolume reports whether a volume, which may be nil, is shown as lost.
func isLostVolume(v *logv1.ClusterVolume) bool {
	return v.GetStatus().GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST
}

// recordDeletions records the volumes that an entry may delete: by their name, or with a VM that is gone.
func (ck *volumesChecker) recordDeletions(w *env, latest *newest.State, accepted *logv1.Command) {
	if volume := w.before.Volume(accepted.GetDeleteVolume().GetName()); volume != nil {
		ck.deleted[volume.Uid] = true
		ck.purged[volume.Uid] = ck.purged[volume.Uid] || accepted.GetDeleteVolume().Purge
		ck.gaveUp[volume.Uid] = volume.Owner != "" // a later spec may have a new disk with that name
	}

	for _, change := range latest.ChangedVMs {
		vm := change.Old
		if vm == nil {
			continue
		}

		keepsDisks := vm.KeepDisks
		if op := accepted.GetDeleteVm(); op.GetName() == change.Name {
			if op.Volumes {
				ck.withVolumes[vm.Uid] = true
			}
			if op.Purge {
				ck.purged[vm.Uid] = true
			}
			if op.KeepDisks && !vm.Deleting { // only the first request can keep the disks
				keepsDisks = true
			}
		}
		if change.New.GetUid() != vm.Uid {
			ck.onVMGone(w, latest, vm, keepsDisks)
		}
	}
}

// onVMGone records the volumes that go with a VM, and checks that none of its own disks remains.
func (ck *volumesChecker) onVMGone(w *env, latest *newest.State, vm *logv1.VM, keepsDisks bool) {
	for _, hold := range vm.Volumes {
		// With delete_after_end, a VM takes only the volumes of its image along. A restored one has a new uid.
		firstUID := cmp.Or(ck.firstUID[hold.Uid], hold.Uid)
		_, isFromBackup := ck.stagedWith[firstUID]
		isOfImage := strings.HasPrefix(firstUID, vm.Uid+".") || (isFromBackup && record.IsImageVolume(vm, hold.Volume))
		isTemporary := vm.Spec.DeleteAfterEnd && isOfImage
		isWritten := hold.OwnDisk == "" && !hold.ReadOnly && !hold.Leaving
		if isWritten && (ck.withVolumes[vm.Uid] || isTemporary) {
			ck.deleted[hold.Uid] = true
			ck.purged[hold.Uid] = ck.purged[vm.Uid]
		}

		// The host of a clone may have created a file that it could not report (docs/spec/snapshots.md#clones).
		isUnreported := vm.Restore.GetClone() && hold.OwnDisk == "" && w.before.Volume(hold.Volume).AwaitsContent()
		if isUnreported && !ck.deleted[hold.Uid] && latest.Volumes[hold.Volume] == nil {
			ck.unreported[hold.Uid] = true
		}
	}

	for _, volume := range ownVolumes(w.before, vm) {
		if keepsDisks {
			ck.gaveUp[volume.Uid] = true
		} else {
			ck.deleted[volume.Uid] = true
		}
		mayHaveBeenKept := vm.SpecGeneration > 1 || ck.predatesRestore[volume.Uid]
		isTemporaryLayer := vm.Spec.DeleteAfterEnd && !mayHaveBeenKept && volume.Disk == bootspec.WritableLayerDisk
		if ck.purged[vm.Uid] || isTemporaryLayer {
			ck.purged[volume.Uid] = true
		}
		if after := latest.Volumes[volume.Name]; after != nil && !after.IsDeleting() {
			w.FailRun(deletesData, "index %d: the volume %s remains after its VM", latest.Index, volume.Name)
		}
	}
}

// ownVolumes returns the volumes of a VM's own disks, with those that it has dropped or replaced.
func ownVolumes(records newest.Records, vm *logv1.VM) []*logv1.ClusterVolume {
	return newest.Select(records, func(v *logv1.ClusterVolume) bool { return v.Owner == vm.Uid })
}

// recordKeptReplace follows an owner's choice of replace through reverts and clones. A revert keeps on_host_loss
// (docs/spec/disks.md), but restores the kernel command line, which may mark that field as unset.
func (ck *volumesChecker) recordKeptReplace(w *env, latest *newest.State, accepted *logv1.Command) {
	if op := accepted.GetRestoreSnapshot(); op != nil {
		name := w.before.Snapshot(op.Name).GetVm()
		isMarkedUnset := latest.VMs[name].GetSpec().GetBoot().GetCmdline() == client.LossUnset
		if isMarkedUnset && ck.choseReplace(w.before.VM(name)) {
			ck.keptReplace[name] = true
		}
	}

	if op := accepted.GetCloneSnapshot(); op != nil && ck.keptReplace[w.before.Snapshot(op.Name).GetVm()] {
		ck.keptReplace[op.Vm] = true
	}
}

// choseReplace reports whether a VM has on_host_loss replace by the choice of its owner.
func (ck *volumesChecker) choseReplace(vm *logv1.VM) bool {
	if ck.keptReplace[vm.GetName()] {
		return vm.Spec.OnHostLoss == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	}
	return client.ChoseReplace(vm.GetSpec())
}

// onDiskEnd checks that the newest entry may take a volume away from its owner.
func (ck *volumesChecker) onDiskEnd(w *env, volume *logv1.ClusterVolume, accepted *logv1.Command) {
	latest := &w.Newest
	vm := latest.VMByUID(volume.Owner)
	if vm == nil || ck.deleted[volume.Uid] { // recordDeletions has followed these
		return
	}
	if volume.IsReplaced() || volume.GetLocating() != nil { // the disk was given up earlier, or restoresChecker checks how it is located
		return
	}

	ck.gaveUp[volume.Uid] = true
	key := diskKey(volume.Uid, volume.Owner, volume.Disk)
	power := accepted.GetPower()
	isNamed := power.GetName() == vm.Name && slices.Contains(power.NewDisks, volume.Disk)
	hasNewestBytes := ck.newest[key].uid == volume.Uid
	if isNamed || !hasNewestBytes || isAddedAfterBackup(accepted, vm.Name, volume.Disk) {
		return
	}

	old := w.before.VM(vm.Name)
	choseReplace := ck.choseReplace(old) || ck.choseReplace(vm)
	if !volume.Ephemeral || !choseReplace {
		w.FailRun(newestBytes, "index %d: the disk %s (%s) of %s is replaced, and its owner has not given it up",
			latest.Index, volume.Disk, volume.Uid, vm.Name)
	}

	placement := old.Placement
	node := latest.Nodes[placement.GetNodeId()]
	hasHost := hasActiveEpoch(node) && node.Host.Epoch == placement.Epoch
	switch {
	case !hasHost:
		ck.replaced[key] = append(ck.replaced[key], lastWrite{uid: volume.Uid, node: volume.NodeId})
	case placement.Leaving:
		w.CountEvent("OrphanedDisk")
	default:
		w.FailRun(newestBytes, "index %d: the disk %s (%s) of %s is replaced without a move or the loss of %s",
			latest.Index, volume.Disk, volume.Uid, vm.Name, placement.Node)
	}
}

// checkSpecKeepsDisks checks that a new spec has each writable disk of the old one, with at least its size. A restore
// from a backup orphans the old disks instead.
func checkSpecKeepsDisks(w *env, change newest.VMChange, accepted *logv1.Command) {
	if change.Old.Spec == change.New.Spec || restoreOf(accepted, change.Name) != nil {
		return
	}

	for _, disk := range change.Old.Spec.GetBoot().GetDisks() {
		if disk.ReadOnly {
			continue // it has no bytes of the VM
		}

		isKept := slices.ContainsFunc(change.New.Spec.GetBoot().GetDisks(), func(next *blixardv1.Disk) bool {
			return next.Name == disk.Name && !next.ReadOnly && next.SizeMiB() >= disk.SizeMiB()
		})
		if !isKept {
			w.FailRun(keepsBytes, "index %d: %s has lost its disk %s, or a part of it, by a change of its spec",
				w.Newest.Index, change.Name, disk.Name)
		}
	}
}

// checkGuestHolds checks that a guest's VM holds its open volumes in the newest state.
func (ck *volumesChecker) checkGuestHolds(w *env, guest *world.Guest) {
	if w.isOutsideCluster(guest) {
		return
	}

	vm := w.Newest.VMByUID(guest.Instance.UID)
	for _, mount := range guest.Mounts {
		isHeld := slices.ContainsFunc(vm.GetVolumes(), func(h *logv1.VolumeHold) bool {
			return h.Uid == mount.Volume.Uid && (!h.ReadOnly || mount.ReadOnly)
		})
		if !isHeld {
			w.FailRun(stillHolds, "index %d: %s lives on %s with volume %s (read-only: %t), which its VM does not have",
				w.Newest.Index, guest.Instance, guest.Machine.Name, mount.Volume.Name, mount.ReadOnly)
		}
	}
}

// checkHolders calls checkHolds for the VMs that may hold a volume.
func (ck *volumesChecker) checkHolders(w *env, latest *newest.State, volume *logv1.ClusterVolume) {
	if volume.Owner != "" {
		ck.checkHolds(w, latest, latest.VMByUID(volume.Owner))
		return
	}

	for _, vm := range world.SortedValues(latest.VMs) {
		if newest.Holds(vm, volume) {
			ck.checkHolds(w, latest, vm)
		}
	}
}

// checkHolds checks the holds of a VM, which may be nil.
func (ck *volumesChecker) checkHolds(w *env, latest *newest.State, vm *logv1.VM) {
	for _, hold := range vm.GetVolumes() {
		w.checks["volumes"]++
		volume := latest.Volumes[hold.Volume]
		if volume == nil || volume.Uid != hold.Uid || volume.IsDeleting() {
			w.FailRun(stillHolds, "index %d: %s has volume %s (%s), which is gone or is going",
				latest.Index, vm.Name, hold.Volume, hold.Uid)
			continue
		}

		checkKindSuitsSpec(w, vm, volume)

		// checkUsesWriters has the rule for replicated volumes.
		placement := vm.Placement
		if placement != nil && volume.NodeId != placement.NodeId && volume.Replication == nil {
			w.FailRun(withVolume, "index %d: %s is placed on %s, and its volume %s is on node %d",
				latest.Index, vm.Name, placement.Node, volume.Name, volume.NodeId)
		}

		if volume.Owner == "" {
			checkSharedByReaders(w, latest, vm, hold)
		} else if volume.Owner != vm.Uid || volume.Disk != hold.OwnDisk {
			w.FailRun(oneWriter, "index %d: %s holds %s as its disk %q", latest.Index, vm.Name, volume.Name, hold.OwnDisk)
		}
	}
}

// checkSharedByReaders checks the other holds of a named volume. A deallocated VM has no guest, as capacityChecker checks.
func checkSharedByReaders(w *env, latest *newest.State, vm *logv1.VM, hold *logv1.VolumeHold) {
	if vm.Deallocated {
		return
	}

	conflicts := func(theirs *logv1.VolumeHold) bool {
		bothOnlyRead := theirs.ReadOnly && hold.ReadOnly
		return theirs.Uid == hold.Uid && !bothOnlyRead
	}
	for _, other := range world.SortedValues(latest.VMs) {
		if other != vm && !other.Deallocated && slices.ContainsFunc(other.Volumes, conflicts) {
			w.FailRun(oneWriter, "index %d: %s and %s hold volume %s, and one of them writes",
				latest.Index, vm.Name, other.Name, hold.Volume)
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
		w.FailRun(keepsHost, "index %d: %s waits for %s, which was not removed, and is not placed there any more",
			index, vm.Name, old.Placement.Node)
	}
}

// mayLeaveHost reports whether a VM that has lost its placement leaves no data behind.
func (ck *volumesChecker) mayLeaveHost(w *env, old, vm *logv1.VM) bool {
	hasSwitched := vm.Migration != nil && placedAt(vm) == vm.Migration.Id

	isRequestedOff := old.Migration.GetOffline() && old.Migration.State == logv1.MigrationState_MIGRATION_STATE_LEAVING
	movesWithoutData := isRequestedOff && len(old.Volumes) == 0

	ended := old.Placement.Incarnation
	hasNeverRun := old.Placement.UnlessRun && !ck.ran[shim.Instance{UID: old.Uid, Generation: ended.Generation, Index: ended.Index}]

	return hasSwitched || movesWithoutData || hasNeverRun || w.mayLeaveWithCopies(old)
}

// hasLocalData reports whether a simulated VM keeps data on its host, apart from its sharedDirectories.
func hasLocalData(s *blixardv1.VMSpec) bool {
	if len(s.GetVolumes()) > 0 || s.GetProcess() != nil || s.GetFlake() != nil {
		return true
	}
	isWritable := func(d *blixardv1.Disk) bool { return !d.ReadOnly }
	isOwn := func(d *blixardv1.NixosDisk) bool {
		return !strings.HasPrefix(d.Path, "/") && !slices.Contains(s.ScratchVolumes, bootspec.ImageOf(d))
	}
	return slices.ContainsFunc(s.GetNixos().GetDisks(), isOwn) || slices.ContainsFunc(s.GetBoot().GetDisks(), isWritable)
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

// recordUnwanted notes the earlier requests to delete copies of a volume, which a host may carry out after the record is gone.
func (ck *volumesChecker) recordUnwanted(v *logv1.ClusterVolume) {
	for _, c := range v.Copies {
		if c.IsRemoving() {
			ck.unwanted = append(ck.unwanted, fileID{v.Uid, c.NodeId, c.CopyId})
		}
	}
}
