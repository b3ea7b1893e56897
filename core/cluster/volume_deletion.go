package cluster

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/lifecycle"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// The record of a volume or a copy ends in one of two ways. After a deletion, the host reports that it has moved the file
// to its trash. An orphaned file loses its record at once, and the host keeps it until a user decides.

func (tx *tx) deleteVolume(op *logv1.DeleteVolumeOp) *logv1.Response {
	volume := tx.Volume(op.Name)
	if volume == nil {
		return noVolume(op.Name)
	}
	if op.Uid != "" && op.Uid != volume.Uid {
		mark.Reach("volumes: a deletion names an earlier volume with the same name")
		return noVolume(op.Name)
	}

	// A repeated request can only skip the trash, on the hosts that still have the volume.
	if volume.IsDeleting() && !op.Purge {
		tx.releaseName(volume)
		return volumeResponse(volume)
	}
	if user := tx.otherUser(volume, ""); user != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeInUse, user, volume.Name)
	}

	deleting := tx.startVolumeDeletion(volume, tx.newDeletion(volume, record.RequestedCause(op.Purge)))
	return volumeResponse(deleting)
}

// isDeletable reports whether a volume, which may be nil, is not being deleted, and no VM holds it.
func (s *State) isDeletable(volume *logv1.ClusterVolume) bool {
	return volume != nil && !volume.IsDeleting() && s.otherUser(volume, "") == ""
}

// newDeletion returns the instruction with which hosts move the files of a volume to their trash.
func (s *State) newDeletion(volume *logv1.ClusterVolume, cause logv1.DeletionCause) *logv1.Deletion {
	deletion := record.NewDeletion(s.Settings(), cause, cmp.Or(volume.Project, s.VMByUID(volume.Owner).GetProject()))
	isScratch := volume.Ephemeral || cause == logv1.DeletionCause_DELETION_CAUSE_TEMPORARY
	deletion.Disposable = isScratch && !s.predatesRestore(volume)
	return deletion
}

// predatesRestore reports whether a volume is older than the last restore of the cluster. A user may have decided to keep
// its data after the backup, which the restored records don't show.
func (s *State) predatesRestore(volume *logv1.ClusterVolume) bool {
	return !strings.HasPrefix(volume.Uid, fmt.Sprintf("%d-", s.meta.Generation))
}

// newDeletionWithVM returns the instruction for a volume that ends with a VM, whose record is gone already.
func (s *State) newDeletionWithVM(volume *logv1.ClusterVolume, vm *logv1.VM) *logv1.Deletion {
	// A rollback or an update can make a VM temporary after it has got data to keep.
	mayHaveBeenKept := vm.Spec.DeleteAfterEnd && (vm.SpecGeneration > 1 || s.predatesRestore(volume))

	cause := vm.DeletionCause
	isLayer := volume.Disk == bootspec.WritableLayerDisk && bootspec.HasPrograms(vm.Spec.GetBoot())
	if isLayer && vm.Spec.DeleteAfterEnd && !mayHaveBeenKept {
		cause = logv1.DeletionCause_DELETION_CAUSE_PURGED
	}

	deletion := s.newDeletion(volume, cause)
	if mayHaveBeenKept && !volume.Ephemeral {
		deletion.Disposable = false
	}
	if volume.Owner != "" {
		deletion.Project = vm.Project
		deletion.Outdated = volume.IsReplaced()
	}
	return deletion
}

// startVolumeDeletion requests the deletion of an unused volume and its copies, and returns the
// updated record.
func (tx *tx) startVolumeDeletion(old *logv1.ClusterVolume, deletion *logv1.Deletion) *logv1.ClusterVolume {
	if tx.Settings().GetClusterVersion() >= record.TrashClusterVersion {
		deletion.Time = tx.wallTime()
	}
	volume := tx.asDeleted(old, deletion)

	// If the volume is unbound or its host was removed, there is no report to wait for.
	if tx.Node(volume.NodeId).GetHost() == nil {
		tx.dropVolume(volume, nil)
		return volume
	}

	tx.putRecord(volumeKey(volume.Name), volume)
	tx.releaseName(volume)
	return volume
}

// releasedInfix separates the former name of a volume from the rest of the name under which its deletion continues.
const releasedInfix = ".deleted."

// releaseName continues the deletion of a volume under another name, if only hosts that don't respond have yet to report
// it. Suppose that the mirror of data is on n2, which has lost its power, and a user deletes data by mistake. The trash of n1
// has all writes, and the user must be able to restore them as data before n2 returns.
//
// A volume that only one host has ever stored keeps its name, because nothing of its deletion has happened.
func (tx *tx) releaseName(volume *logv1.ClusterVolume) {
	hasHadOtherHosts := volume.Replication != nil || volume.NodeId == 0
	if !volume.IsDeleting() || !volume.IsNamed() || !hasHadOtherHosts {
		return
	}
	if slices.ContainsFunc(lifecycle.Hosts(volume), tx.nodeResponds) {
		return
	}
	tx.forgetVolume(volume)

	// No user can choose a name of this form.
	aside := clone(volume)
	aside.Name = fmt.Sprintf("%s%s%d-%d", volume.Name, releasedInfix, tx.meta.Generation, tx.index)
	aside.Role = logv1.VolumeRole_VOLUME_ROLE_REPLACED
	aside.Project = ""
	aside.Tags = nil
	tx.putRecord(volumeKey(aside.Name), aside)
}

// nameOnHosts returns the name that hosts get for a volume, and show in their trash. releaseName does not change it.
func nameOnHosts(volume *logv1.ClusterVolume) string {
	if volume.Owner != "" || !volume.IsReplaced() {
		return volume.Name
	}
	name, _, _ := strings.CutLast(volume.Name, releasedInfix)
	return name
}

// dropCopy deletes the record of a volume's copy on node id. A deleted volume disappears with its
// last copy. If host is not nil, its allocation is reduced and the caller stores it.
func (tx *tx) dropCopy(volume *logv1.ClusterVolume, host *logv1.Node, id uint64) {
	volume = clone(volume)
	if host != nil {
		reservedMiB := record.CopyMiB(volume, copies.On(volume, id).SizeMib)
		record.ReserveDisk(host, -int64(reservedMiB))
	}
	volume.Copies = slices.DeleteFunc(volume.Copies, func(c *logv1.VolumeCopy) bool { return c.NodeId == id })

	hasOnlyCopiesLeft := volume.IsDeleting() && volume.NodeId == 0
	if hasOnlyCopiesLeft {
		if len(volume.Copies) == 0 {
			tx.forgetVolume(volume)
			return
		}
		holder := tx.Node(volume.Copies[0].NodeId)
		volume.Status.Message = text.CopiesToDelete.With(holder.GetName())
	}
	tx.putRecord(volumeKey(volume.Name), volume)
	tx.releaseName(volume)
}

// dropVolume releases a deleted volume that is gone from its host. The record stays until all copies
// are gone too. If node is not nil, its allocation is reduced and the caller stores it.
func (tx *tx) dropVolume(volume *logv1.ClusterVolume, node *logv1.Node) {
	if node != nil {
		record.ReserveDisk(node, -int64(record.VolumeMiB(volume)))
	}
	if len(volume.Copies) == 0 {
		tx.forgetVolume(volume)
		return
	}

	awaitedHost := tx.Node(volume.Copies[0].NodeId)
	volume = clone(volume)
	volume.NodeId = 0
	volume.Node = ""
	volume.Status.Message = text.CopiesToDelete.With(awaitedHost.GetName())
	tx.putRecord(volumeKey(volume.Name), volume)
	tx.releaseName(volume)
}

// forgetVolume drops the record of a volume whose files are deleted.
func (tx *tx) forgetVolume(v *logv1.ClusterVolume) {
	tx.deleteVolumeRecord(v)
	if isWatched(v) {
		tx.addEvent(vocab.EventVolumeDeleted, "", v.Node, text.VolumeDeleted.With(v.Name))
	}
}

func (tx *tx) deleteVolumeRecord(v *logv1.ClusterVolume) {
	tx.deleteRecord(volumeKey(v.Name))
	if isWatched(v) {
		tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_VOLUME, Uid: v.Uid, Name: v.Name})
	}
}

// orphanVolume drops the record of a volume, so that each host keeps its file as an orphaned disk.
func (tx *tx) orphanVolume(v *logv1.ClusterVolume) {
	tx.orphanFile(v.NodeId, record.VolumeMiB(v))
	for _, c := range v.Copies {
		tx.orphanFile(c.NodeId, record.CopyMiB(v, c.SizeMib))
	}
	tx.deleteVolumeRecord(v)
}

// orphanOldCopies drops the old copies of a volume that may never be confirmed on its new host.
func (tx *tx) orphanOldCopies(old *logv1.ClusterVolume) {
	v := clone(old)
	v.Copies = slices.DeleteFunc(v.Copies, (*logv1.VolumeCopy).IsOld)
	tx.putRecord(volumeKey(v.Name), v)

	for _, c := range old.Copies {
		if c.IsOld() {
			mark.Reach("volumes: a moved volume is given up before its new host has confirmed it")
			tx.orphanFile(c.NodeId, record.CopyMiB(v, c.SizeMib))
		}
	}
}

// orphanFile notes a file that has lost its record, for releaseOrphanedSpace. The caller may hold a copy of the node.
func (tx *tx) orphanFile(node, reservedMiB uint64) {
	if tx.orphanedMiB == nil {
		tx.orphanedMiB = map[uint64]int64{}
	}
	tx.orphanedMiB[node] += int64(reservedMiB)
}

// releaseOrphanedSpace ends the reservations of orphaned files.
// The caller must not hold a copy of a node.
func (tx *tx) releaseOrphanedSpace() {
	if len(tx.orphanedMiB) == 0 {
		return
	}
	for _, id := range slices.Sorted(maps.Keys(tx.orphanedMiB)) {
		if tx.Node(id).GetHost() == nil {
			continue
		}

		node := copyNode(tx.Node(id))
		record.ReserveDisk(node, -tx.orphanedMiB[id])
		tx.putRecord(nodeKey(id), node)
	}
	tx.orphanedMiB = nil
}

// freeVolumes deletes or orphans the own volumes of a dropped VM, and deletes those named volumes that end with it.
func (tx *tx) freeVolumes(vm *logv1.VM) {
	for _, volume := range tx.OwnVolumes(vm) {
		switch {
		case volume.IsDeleting():
			continue
		case vm.KeepDisks:
			tx.orphanVolume(volume)
		default:
			tx.startVolumeDeletion(volume, tx.newDeletionWithVM(volume, vm))
		}
	}

	for _, hold := range vm.Volumes {
		// No other VM can populate the volume of a clone. But the host may have a file that it has not reported yet,
		// so that file is deleted only on request.
		volume := tx.VolumeByUID(hold.Uid)
		isDeletionRequested := vm.DeleteVolumes && !hold.ReadOnly
		if isUnpopulated(volume, vm) && !isDeletionRequested {
			mark.Reach("snapshots: a clone is deleted before its volume is populated")
			tx.dropUnpopulated(volume)
			continue
		}

		if namedVolumeEndsWithVM(hold, vm) && tx.isDeletable(volume) {
			tx.startVolumeDeletion(volume, tx.newDeletionWithVM(volume, vm))
		}
	}
}

// namedVolumeEndsWithVM reports whether a hold is that of a named volume which is to be deleted with its VM.
func namedVolumeEndsWithVM(hold *logv1.VolumeHold, vm *logv1.VM) bool {
	if hold.OwnDisk != "" {
		return false
	}

	// A volume that the VM only reads, or that an update has detached, is always kept.
	if hold.ReadOnly || hold.Leaving {
		return false
	}

	isTemporary := vm.Spec.DeleteAfterEnd && record.IsImageVolume(vm, hold.Volume)
	return vm.DeleteVolumes || isTemporary
}
