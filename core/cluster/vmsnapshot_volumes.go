package cluster

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// A snapshot contains all volumes of its VM. That includes the read-only ones, because the guest's memory has parts of
// them, and another VM may change them later. So a VM with a pending revert counts as the writer of all its volumes.

// volumesToSave returns the volumes of a spec that a VM runs.
func (s *State) volumesToSave(vm *logv1.VM, spec *blixardv1.VMSpec) (list []*logv1.SnapshotVolume) {
	add := func(disk string, v *logv1.ClusterVolume) {
		if v != nil {
			list = append(list, &logv1.SnapshotVolume{Disk: disk, Name: v.Name, Uid: v.Uid, Spec: v.Spec})
		}
	}

	for _, mount := range spec.Volumes {
		add(mount.Disk, s.Volume(mount.Volume))
	}
	for _, disk := range vmspec.OwnDisks(spec) {
		add(disk.Name, s.ownVolume(vm, disk.Name))
	}
	return list
}

// savedVolume returns the volume of a snapshot that its VM had as a disk, or nil.
func savedVolume(snapshot *logv1.VMSnapshot, disk string) *logv1.SnapshotVolume {
	for _, saved := range snapshot.GetVolumes() {
		if saved.Disk == disk {
			return saved
		}
	}
	return nil
}

// snapshotReservation returns the MiB to reserve until the size of a snapshot is known. A named volume is as
// sparse there as on its host.
func (s *State) snapshotReservation(spec *blixardv1.VMSpec) uint64 {
	mib := vmspec.SnapshotMiB(spec)
	for _, mount := range spec.Volumes {
		mib += record.VolumeMiB(s.Volume(mount.Volume))
	}
	return mib
}

// updateSavedVolumes records the present size of the volumes of a finished snapshot. The VM may have
// restarted with a larger file before its host got the request.
func (s *State) updateSavedVolumes(snapshot *logv1.VMSnapshot) {
	for _, saved := range snapshot.Volumes {
		if volume := s.VolumeByUID(saved.Uid); volume != nil {
			saved.Spec = volume.Spec
		}
	}
}

// checkRevertedVolumes returns a refusal unless a snapshot may replace all volumes of its VM.
func (s *State) checkRevertedVolumes(vm *logv1.VM, snapshot *logv1.VMSnapshot) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION

	// The revert would replace the file under such a VM, even if both only read the volume.
	isOtherUser := func(other *logv1.VM, _ bool) bool {
		mayUseFile := !other.Deallocated || other.Restore != nil
		return other.Uid != vm.Uid && mayUseFile
	}

	for _, saved := range snapshot.Volumes {
		volume := s.Volume(saved.Name)

		// The name may belong to another volume by now, whose data must stay. The exception is the successor of a
		// lost disk: a user who has given that disk up may still want it back from a snapshot.
		isSuccessor := volume.GetOwner() == vm.Uid && volume.IsCreated()
		if volume.GetUid() != saved.Uid && !isSuccessor {
			mark.Reach("snapshots: a revert finds another volume under a saved name")
			return refuse(code, text.SnapshotOfOtherVolume, saved.Disk, vm.Name, snapshot.Name)
		}

		user := s.describeUser(volume.Uid, isOtherUser)
		if user != "" {
			mark.Reach("snapshots: a revert would replace a volume that another VM uses")
			return refuse(code, text.SnapshotVolumeInUse, user, volume.Name, snapshot.Name)
		}
	}
	return nil
}

// isBeingReverted reports whether a snapshot is about to replace the file of a volume.
func (s *State) isBeingReverted(volume *logv1.ClusterVolume) bool {
	for vm := range s.VolumeUses(volume.Uid) {
		snapshot := s.Snapshot(vm.GetRestore().GetName())
		if copies.IsRestoring(vm, snapshot) {
			return true
		}
	}
	return false
}

// planCloneVolumes returns the named volumes of a new clone, and adapts its own ones to the snapshot. None is
// stored yet, and the first start populates them.
func (tx *tx) planCloneVolumes(vm *logv1.VM, own []*logv1.ClusterVolume) ([]*logv1.ClusterVolume, *logv1.Response) {
	if vm.Restore == nil {
		return nil, nil
	}
	snapshot := tx.Snapshot(vm.Restore.Name)

	// After a rollback, a disk can be larger than in the spec of its VM.
	for _, volume := range own {
		savedMiB := savedVolume(snapshot, volume.Disk).GetSpec().GetSizeMib()
		volume.Spec.SizeMib = max(volume.Spec.SizeMib, savedMiB)
	}

	var created []*logv1.ClusterVolume
	for i, mount := range vm.Spec.Volumes {
		if tx.Volume(mount.Volume) != nil {
			return nil, refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeExists, mount.Volume)
		}

		uid := fmt.Sprintf("%s.clone-%d", vm.Uid, i)
		saved := savedVolume(snapshot, mount.Disk)
		volume := tx.newVolume(mount.Volume, uid, clone(saved.Spec))
		volume.SetWritten()
		if mount.ReadOnly { // the VM would otherwise get copies of its other disks
			volume.Spec.CopyCount = 0
		}
		created = append(created, volume)
	}
	return created, nil
}

// renameCloneVolumes changes the volumes in the spec of a clone to CLONE-DISK, or to a generated name if that is
// taken or invalid.
func (tx *tx) renameCloneVolumes(spec *blixardv1.VMSpec, vm string) {
	prefix := strings.ReplaceAll(vm, ".", "-") // dots could give the form that is reserved for own volumes
	names := map[string]string{}
	for i, mount := range spec.Volumes {
		name := prefix + "-" + mount.Disk
		isUsable := tx.Volume(name) == nil && vmspec.ValidateName(name) == nil
		if !isUsable {
			// The prefix is cut to leave room for the numbers.
			name = fmt.Sprintf("%.36s-%s-%d", prefix, tx.uidOfEntry(), i)
		}
		names[mount.Volume] = name
	}

	vmspec.EditContainers(spec, func(container bootspec.Container) {
		for _, mount := range container.Spec.Volumes {
			mount.Volume = names[mount.Volume]
		}
	})
}

// isUnpopulated reports whether a named volume waits for the first start of a clone, without which it never gets content.
func isUnpopulated(volume *logv1.ClusterVolume, vm *logv1.VM) bool {
	if !vm.Restore.GetClone() || volume.GetOwner() != "" {
		return false
	}
	return volume.AwaitsContent()
}

// dropUnpopulated removes an unpopulated volume whose clone is gone. A file on the writer's host becomes an orphaned disk.
// The mirrors are deleted if they are certainly blank, because only a replication session writes to them.
func (tx *tx) dropUnpopulated(volume *logv1.ClusterVolume) {
	hadReplicationSession := volume.Replication.GetEpoch() != nil
	if len(volume.Copies) == 0 || hadReplicationSession {
		tx.orphanVolume(volume)
		return
	}

	tx.orphanFile(volume.NodeId, record.VolumeMiB(volume))
	volume = clone(volume)
	volume.NodeId = 0
	volume.Node = ""
	tx.startVolumeDeletion(volume, tx.newDeletion(volume, logv1.DeletionCause_DELETION_CAUSE_NEVER_RAN))
}
