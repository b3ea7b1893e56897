package cluster

import (
	"fmt"
	"iter"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Each VM's record lists the volumes that it holds, for reading or writing. A VM holds a volume as
// long as its spec names the volume, or one of its instances may have it open.

// VolumeUses yields every VM that holds a volume by ascending uid, and whether it only reads.
func (s *State) VolumeUses(uid string) iter.Seq2[*logv1.VM, bool] {
	prefix := uidKey(uid)
	return func(yield func(*logv1.VM, bool) bool) {
		s.idx.VolumeUsers.Ascend(prefix, func(key string, readOnly bool) bool {
			vmUID, isOfVolume := strings.CutPrefix(key, prefix)
			return isOfVolume && yield(s.VMByUID(vmUID), readOnly)
		})
	}
}

// otherUser describes a VM other than uid that holds a volume, or returns "".
func (s *State) otherUser(v *logv1.ClusterVolume, uid string) string {
	return s.describeUser(v.Uid, func(vm *logv1.VM, _ bool) bool { return vm.Uid != uid })
}

// describeUser describes the first VM that holds a volume and matches, or returns "".
func (s *State) describeUser(volumeUID string, matches func(vm *logv1.VM, readOnly bool) bool) string {
	for vm, readOnly := range s.VolumeUses(volumeUID) {
		if matches(vm, readOnly) {
			return record.DescribeVolumeUser(vm, volumeUID)
		}
	}
	return ""
}

// isOpenByOther reports whether a VM other than vm, which may be nil, keeps a volume on its present host.
func (s *State) isOpenByOther(volume *logv1.ClusterVolume, vm *logv1.VM) bool {
	isUnplaced := vm != nil && vm.Placement == nil
	for other := range s.VolumeUses(volume.Uid) {
		if other.Uid == vm.GetUid() || other.Placement == nil {
			continue
		}
		if !other.Deallocated {
			return true
		}

		// The other VM is idle. It gives way only to an unplaced VM, and only if that VM has lost its host or
		// if the volume has left the host of the idle VM already.
		hasVolumeLeft := other.Placement.GetNodeId() != volume.NodeId
		givesWay := isUnplaced && (vm.HostLoss != nil || hasVolumeLeft)
		if !givesWay {
			return true
		}
	}
	return false
}

// holdVolumes sets vm.Volumes from the VM's spec, or returns a refusal. unstored are the volumes that the entry is
// about to create.
func (s *State) holdVolumes(vm *logv1.VM, unstored ...*logv1.ClusterVolume) *logv1.Response {
	holds, resp := s.holdsOfMounts(vm, unstored)
	if resp != nil {
		return resp
	}
	for _, disk := range vmspec.OwnDisks(vm.Spec) {
		volume := s.storedOrPlannedVolume(vmspec.OwnVolumeName(vm, disk.Name), unstored)
		holds = append(holds, &logv1.VolumeHold{Volume: volume.Name, Uid: volume.Uid, OwnDisk: disk.Name})
	}

	// The guest may still run with an earlier spec. If its volumes were released now, one could get a second writer.
	mayRunEarlierSpec := vm.Placement != nil && !vm.Deallocated
	if mayRunEarlierSpec {
		holds = appendLeavingHolds(holds, vm.Volumes)
	}

	vm.Volumes = holds
	return nil
}

// holdsOfMounts returns the holds for the named volumes in the spec of a VM, or a refusal.
func (s *State) holdsOfMounts(vm *logv1.VM, unstored []*logv1.ClusterVolume) ([]*logv1.VolumeHold, *logv1.Response) {
	var holds []*logv1.VolumeHold
	var anchor *logv1.ClusterVolume // an earlier volume of the spec that determines the host
	for i, mount := range vm.Spec.GetVolumes() {
		field := fmt.Sprintf("spec.volumes[%d]", i)
		volume := s.storedOrPlannedVolume(mount.Volume, unstored)
		switch {
		case volume == nil:
			return nil, refuseField(field, text.SpecVolumeNotFound, mount.Volume)
		case volume.IsDeleting():
			return nil, refuseField(field, text.VolumeDeleting, volume.Name)
		case isLost(volume):
			return nil, refuseField(field, text.VolumeLost, volume.Name, volume.Status.Message)
		}
		if user := s.blockingUser(volume.Uid, vm, mount.ReadOnly); user != "" {
			return nil, refuseField(field, text.VolumeWritten, user, volume.Name)
		}

		// The VM needs all its volumes on one host. A replicated volume that it writes gets a copy beside the others.
		getsCopy := volume.Replication != nil && !mount.ReadOnly
		determinesHost := volume.NodeId != 0 && !getsCopy
		if determinesHost {
			if anchor != nil && volume.NodeId != anchor.NodeId {
				return nil, refuseField(field, text.VolumesApart, anchor.Name, anchor.Node, volume.Name, volume.Node)
			}
			anchor = volume
		}

		if getsCopy && !vmspec.Supports(vm.Spec, vmspec.Copies) {
			return nil, refuseField(field, text.CopiesUnsupported, volume.Name)
		}

		holds = append(holds, &logv1.VolumeHold{Volume: volume.Name, Uid: volume.Uid, ReadOnly: mount.ReadOnly})
	}
	return holds, nil
}

// storedOrPlannedVolume returns the volume with a name from unstored or else from the state, or nil.
func (s *State) storedOrPlannedVolume(name string, unstored []*logv1.ClusterVolume) *logv1.ClusterVolume {
	for _, volume := range unstored {
		if volume.Name == name {
			return volume
		}
	}
	return s.Volume(name)
}

// appendLeavingHolds appends those of the earlier holds that holds does not cover, marked as Leaving.
func appendLeavingHolds(holds, earlier []*logv1.VolumeHold) []*logv1.VolumeHold {
	for _, old := range earlier {
		// A hold for reading does not cover one for writing.
		coversOld := func(hold *logv1.VolumeHold) bool {
			isWeaker := hold.ReadOnly && !old.ReadOnly
			return hold.Uid == old.Uid && !isWeaker
		}
		if slices.ContainsFunc(holds, coversOld) {
			continue
		}

		holds = append(holds, &logv1.VolumeHold{
			Volume:   old.Volume,
			Uid:      old.Uid,
			ReadOnly: old.ReadOnly,
			OwnDisk:  old.OwnDisk,
			Leaving:  true,
		})
	}
	return holds
}

// dropOldHolds releases the volumes that vm holds only for earlier specs, which no longer run.
func dropOldHolds(vm *logv1.VM) {
	vm.Volumes = slices.DeleteFunc(slices.Clone(vm.Volumes), func(h *logv1.VolumeHold) bool { return h.Leaving })
}

// reindexHolds updates idx.VolumeUsers when a VM changes from old to next. Either may be nil.
func (s *State) reindexHolds(old, next *logv1.VM) {
	// Nearly every entry changes a VM, and leaves these pointers as they are.
	if slices.Equal(old.GetVolumes(), next.GetVolumes()) {
		return
	}

	for _, hold := range old.GetVolumes() {
		s.idx.VolumeUsers.Delete(uidKey(hold.Uid) + old.Uid)
	}

	// A VM that holds a volume both read-only and writable counts as a writer.
	for _, hold := range next.GetVolumes() {
		writes := func(other *logv1.VolumeHold) bool { return other.Uid == hold.Uid && !other.ReadOnly }
		onlyReads := !slices.ContainsFunc(next.Volumes, writes)
		s.idx.VolumeUsers.Set(uidKey(hold.Uid)+next.Uid, onlyReads)
	}
}
