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
func savedVolume(p *logv1.VMSnapshot, disk string) *logv1.SnapshotVolume {
	for _, saved := range p.GetVolumes() {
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

// updateSavedVolumes records the present size and format of the volumes of a finished snapshot. The VM may have
// restarted with a larger or converted file before its host got the order.
func (s *State) updateSavedVolumes(p *logv1.VMSnapshot) {
	for _, saved := range p.Volumes {
		if v := s.VolumeByUID(saved.Uid); v != nil {
			saved.Spec = v.Spec
		}
	}
}

// checkRevertedVolumes returns a refusal unless a snapshot may replace all volumes of its VM.
func (s *State) checkRevertedVolumes(vm *logv1.VM, p *logv1.VMSnapshot) *logv1.Response {
	const no = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	isOtherUser := func(other *logv1.VM, _ bool) bool {
		return other.Uid != vm.Uid && (!other.Deallocated || other.Restore != nil)
	}

	for _, saved := range p.Volumes {
		v := s.Volume(saved.Name)

		// A user who has given up a lost disk may still want it back from a snapshot.
		isSuccessor := v.GetOwner() == vm.Uid && v.Status.GetMade()
		if v.GetUid() != saved.Uid && !isSuccessor {
			return refuse(no, text.SnapshotOfOtherVolume, saved.Disk, vm.Name, p.Name)
		}

		user := s.describeUser(v.Uid, isOtherUser)
		if user != "" {
			return refuse(no, text.SnapshotVolumeInUse, user, v.Name, p.Name)
		}
	}
	return nil
}

// isBeingReverted reports whether a snapshot is about to replace the file of a volume.
func (s *State) isBeingReverted(v *logv1.ClusterVolume) bool {
	for vm := range s.VolumeUses(v.Uid) {
		if copies.IsRestoring(vm, s.Snapshot(vm.GetRestore().GetName())) {
			return true
		}
	}
	return false
}

// planCloneVolumes returns the named volumes of a new clone, and adapts its own ones to the snapshot. None is
// stored yet, and the first start fills them.
func (tx *tx) planCloneVolumes(vm *logv1.VM, own []*logv1.ClusterVolume) (created []*logv1.ClusterVolume, _ *logv1.Response) {
	if vm.Restore == nil {
		return nil, nil
	}

	p := tx.Snapshot(vm.Restore.Name)
	for _, v := range own { // a disk is larger than its spec after a rollback
		v.Spec.SizeMib = max(v.Spec.SizeMib, savedVolume(p, v.Disk).GetSpec().GetSizeMib())
	}

	for i, mount := range vm.Spec.Volumes {
		if tx.Volume(mount.Volume) != nil {
			return nil, refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeExists, mount.Volume)
		}

		v := tx.newVolume(mount.Volume, fmt.Sprintf("%s.clone-%d", vm.Uid, i), clone(savedVolume(p, mount.Disk).Spec))
		v.Written = true
		if mount.ReadOnly { // the VM would otherwise get copies of its other disks
			v.Spec.Copies = 0
		}
		created = append(created, v)
	}
	return created, nil
}

// renameCloneVolumes changes the volumes in the spec of a clone to CLONE-DISK, or to a generated name if that is
// taken or invalid.
func (tx *tx) renameCloneVolumes(spec *blixardv1.VMSpec, vm string) {
	prefix := strings.ReplaceAll(vm, ".", "-") // dots could give the form that is reserved for own volumes
	for i, mount := range spec.Volumes {
		mount.Volume = prefix + "-" + mount.Disk
		if tx.Volume(mount.Volume) != nil || vmspec.ValidateName(mount.Volume) != nil {
			mount.Volume = fmt.Sprintf("%.36s-%d-%d-%d", prefix, tx.meta.Generation, tx.index, i)
		}
	}
}

// isUnfilled reports whether a named volume waits for the first start of a clone, without which it never gets content.
func isUnfilled(v *logv1.ClusterVolume, vm *logv1.VM) bool {
	return vm.Restore.GetClone() && v.GetOwner() == "" && v.GetWritten() && !v.Status.GetMade()
}

// dropUnfilled removes an unfilled volume whose clone is gone. A file on the writer's host becomes an orphaned disk.
// The mirrors are deleted if they are certainly blank, because only a session writes to them.
func (tx *tx) dropUnfilled(v *logv1.ClusterVolume) {
	hasHadSession := v.Replication.GetEpoch() != nil
	if len(v.Copies) == 0 || hasHadSession {
		tx.orphanVolume(v)
		return
	}

	tx.orphanFile(v.NodeId, record.VolumeMiB(v))
	v = clone(v)
	v.NodeId = 0
	v.Node = ""
	tx.startVolumeDeletion(v)
}
