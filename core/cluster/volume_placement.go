package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A VM runs on a host that has its volumes. A volume without a host gets that of its first VM.

// bindVolumes binds the VM's unbound volumes to its host. The caller must store the modified node.
func (tx *tx) bindVolumes(vm *logv1.VM, node *logv1.Node) {
	for _, volume := range tx.HeldVolumes(vm) {
		// An unlocated volume has no host either, but binding it would create an empty file in place of its data.
		if volume.NodeId != 0 || volume.GetLocating() != nil {
			continue
		}

		volume = logv1.Shallow(volume) // bindVolume only replaces fields
		tx.bindVolume(volume, node)
		tx.putRecord(volumeKey(volume.Name), volume)
	}
}

// bindVolumesTo is bindVolumes for a caller that holds no copy of the node.
func (tx *tx) bindVolumesTo(vm *logv1.VM, id uint64) {
	node := copyNode(tx.Node(id))
	tx.bindVolumes(vm, node)
	tx.putRecord(nodeKey(id), node)
}

// addVolumeNeeds restricts need to the hosts of the volumes in a VM's spec. The space that they don't reserve yet is
// added to need, and returned. With mayMove, the VM may also go to the in-sync copies that no other VM uses.
func (s *State) addVolumeNeeds(need *schedule.Requirements, vm *logv1.VM, mayMove bool) (mib uint64) {
	for _, mount := range vm.Spec.GetVolumes() {
		volume := s.Volume(mount.Volume)
		if volume == nil { // a new volume of the image, because holdVolumes refuses all other unknown names
			mib += record.SparseMiB(record.ImageVolumeMiB(vm.Spec, mount), s.diskOvercommit())
			continue
		}
		mib += s.addLocation(need, vm, volume, mayMove)
		addVolumeWants(need, volume, mount.ReadOnly)
	}

	for _, disk := range vmspec.OwnDisks(vm.Spec) {
		const readOnly = false
		volume := s.ownVolume(vm, disk.Name)
		if volume == nil { // not stored yet
			mib += record.SparseMiB(disk.SizeMiB, s.ownOvercommit(vm.Spec, disk.Name))
			continue
		}
		mib += s.addLocation(need, vm, volume, mayMove)
		addVolumeWants(need, volume, readOnly)
	}

	need.DiskMiB += mib
	return mib
}

// addLocation restricts need to the hosts of one volume, as addVolumeNeeds does. It returns the space that the volume
// does not reserve yet, and does not add that to need.
func (s *State) addLocation(need *schedule.Requirements, vm *logv1.VM, volume *logv1.ClusterVolume, mayMove bool) (mib uint64) {
	// An unbound volume is created on whichever host the VM gets, and so is the successor of a lost disk.
	if volume.NodeId == 0 || s.isRenewedElsewhere(vm, volume) {
		return record.SparseMiB(volume.Spec.SizeMib, s.bindingOvercommit(volume))
	}

	// A placed VM that moves takes its plain disks along, or gets new ones.
	leavesHost := mayMove && vm.Placement != nil
	if leavesHost && isPlainDisk(volume) {
		return record.FullMiB(volume)
	}

	what := text.VolumeNamed.With(volume.Name)
	if volume.Owner != "" {
		what = text.DiskNamed.With(volume.Disk)
	}

	mayUseAnyCopy := volume.Replication != nil && mayMove && !s.isOpenByOther(volume, vm)
	if mayUseAnyCopy {
		local := schedule.Local{What: what}
		copy(local.CopyHosts[:], s.nextHosts(vm, volume))
		need.Local = append(need.Local, local)
	} else {
		need.Local = append(need.Local, schedule.Local{Host: volume.NodeId, What: what, Where: volume.Node})
	}

	// An idle writable layer reserves less than its full size, and needs the rest only when its VM starts.
	staysIdle := vm.Deallocated && !mayMove
	if staysIdle {
		return 0
	}
	return record.FullMiB(volume) - record.VolumeMiB(volume)
}

// nextHosts returns the hosts on which the next instance of a VM can open a replicated volume.
func (s *State) nextHosts(vm *logv1.VM, volume *logv1.ClusterVolume) []uint64 {
	hosts := s.copyView().Startable(volume)
	if vm.Placement == nil {
		return hosts
	}

	// A retiring mirror may be gone by the time that the VM has left its host.
	isRetiring := func(host uint64) bool { return copies.On(volume, host).GetMirror().GetRetiring() }
	return slices.DeleteFunc(hosts, isRetiring)
}

// addVolumeWants adds the capabilities that a hypervisor needs for a volume to need.
func addVolumeWants(need *schedule.Requirements, volume *logv1.ClusterVolume, readOnly bool) {
	// A volume stays replicated with one copy too, until its replication has ended.
	if volume.Replication == nil {
		return
	}
	if !readOnly && !slices.Contains(need.Wants, vmspec.WantCopies) {
		need.Wants = append(need.Wants, vmspec.WantCopies)
	}
	if need.Nix {
		need.DiskFiles = true
	}
}
