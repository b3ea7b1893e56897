package cluster

import (
	"strings"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A host gets the desired state of its files as one list, and also with the assignment of each VM that uses them.

// DesiredVolumes returns the desired states of all volumes of a host, and the revision of the newest one.
func (s *State) DesiredVolumes(node uint64) (revision uint64, list []*logv1.DesiredVolume) {
	s.VolumesOn(node, func(volume *logv1.ClusterVolume) bool {
		list = append(list, s.desiredVolume(volume))
		return true
	})
	s.CopiesOn(node, func(volume *logv1.ClusterVolume, hostCopy *logv1.VolumeCopy) bool {
		if !hostCopy.IsOld() { // the old copy of a migration needs no desired state until it is removed
			list = append(list, s.desiredCopy(volume, hostCopy))
		}
		return true
	})
	return s.VolumeRevision(node), list
}

// VolumeRevision returns the revision of the newest desired state of a host's volumes.
func (s *State) VolumeRevision(node uint64) (revision uint64) {
	// The index is sorted by host and then by revision, so the newest desired state is the last key before the next host.
	s.idx.DesiredVolumes.Descend(sortKey(node+1), func(key, name string) bool {
		if strings.HasPrefix(key, sortKey(node)) {
			revision = s.Volume(name).DesiredRevision
		}
		return false
	})

	s.CopiesOn(node, func(volume *logv1.ClusterVolume, _ *logv1.VolumeCopy) bool {
		revision = max(revision, volume.DesiredRevision)
		return true
	})

	// Withdrawing an entry changes the list too, but leaves no record of a volume.
	return max(revision, s.Node(node).GetHost().GetWithdrawnRevision())
}

// volumeConfigs returns the volumes for a VM's assignment on node. fallback is the spec that starts if the newest one
// is not built, or nil.
func (s *State) volumeConfigs(vm *logv1.VM, node uint64, fallback *blixardv1.VMSpec) (list []*logv1.VolumeConfig) {
	for _, mount := range vm.Spec.GetVolumes() {
		volume := s.Volume(mount.Volume)
		if volume == nil {
			continue
		}
		list = append(list, &logv1.VolumeConfig{
			Volume:   s.desiredVolumeOn(volume, node),
			Disk:     mount.Disk,
			ReadOnly: mount.ReadOnly,
			Limit:    mount.Limit,
			BackedUp: backup.Covers(s, vm, volume),
		})
	}

	// The own disks are those of the newest spec, and those that only the fallback still has.
	for _, hold := range vm.Volumes {
		isUsed := !hold.Leaving || bootspec.HasOwnDisk(fallback, hold.OwnDisk)
		if hold.OwnDisk == "" || !isUsed {
			continue
		}

		volume := s.Volume(hold.Volume)
		list = append(list, &logv1.VolumeConfig{
			Volume:    s.desiredVolumeOn(volume, node),
			Disk:      hold.OwnDisk,
			Directory: s.directoryBefore(vm, volume),
			BackedUp:  backup.Covers(s, vm, volume),
		})
	}
	return list
}

// desiredVolumeOn returns the desired state of a volume's copy on node, such as the target of a move, and otherwise that of its writer.
func (s *State) desiredVolumeOn(v *logv1.ClusterVolume, node uint64) *logv1.DesiredVolume {
	if c := copies.On(v, node); c != nil {
		return s.desiredCopy(v, c)
	}
	return s.desiredVolume(v)
}

// desiredVolume returns the desired state of the writer of a volume.
func (s *State) desiredVolume(volume *logv1.ClusterVolume) *logv1.DesiredVolume {
	desired := &logv1.DesiredVolume{
		Uid:             volume.Uid,
		Name:            nameOnHosts(volume),
		Owner:           volume.Owner,
		Disk:            volume.Disk,
		CopyId:          volume.CopyId,
		Format:          volume.Spec.Format,
		SizeMib:         volume.Spec.SizeMib,
		OvercommitMilli: volume.OvercommitMilli,
		Remove:          volume.IsDeleting(),
		Deletion:        volume.GetDeleting(),
		Written:         volume.AwaitsContent(),
		Created:         volume.IsCreated(), // so that the host never creates an empty file in place of a lost one
		TakeOver:        volume.GetPending().GetTakeOver(),
	}
	if volume.Replication != nil {
		desired.Replication = s.desiredReplication(volume, volume.NodeId)
		return desired
	}

	// The label of the file names the target of a move too, so that a restored cluster knows where a newer file may be.
	desired.Epoch = volume.Epoch
	desired.InSyncCopies = []*logv1.CopyRef{{NodeId: volume.NodeId, CopyId: volume.CopyId}}
	for _, other := range volume.Copies {
		if other.IsArriving() {
			desired.InSyncCopies = append(desired.InSyncCopies, &logv1.CopyRef{NodeId: other.NodeId, CopyId: other.CopyId})
		}
	}
	return desired
}

// desiredCopy returns the desired state of the copy c of a volume.
func (s *State) desiredCopy(v *logv1.ClusterVolume, c *logv1.VolumeCopy) *logv1.DesiredVolume {
	return &logv1.DesiredVolume{
		Uid:             v.Uid,
		Name:            nameOnHosts(v),
		Owner:           v.Owner,
		Disk:            v.Disk,
		Format:          v.Spec.Format,
		SizeMib:         copies.DesiredMiB(v, c),
		OvercommitMilli: v.OvercommitMilli,
		CopyId:          c.CopyId,
		Arriving:        c.NeverArrived(),
		Remove:          c.IsRemoving(),
		Deletion:        c.GetRemoving().GetDeletion(),
		Created:         c.GetMirror().IsCreated(),
		Replication:     s.desiredReplication(v, c.NodeId),
	}
}

// desiredReplication returns the desired state of a volume's copy on a host, or nil.
func (s *State) desiredReplication(volume *logv1.ClusterVolume, node uint64) *logv1.DesiredReplication {
	filesToPrefetch := func() []*blixardv1.ImageRef {
		writer, _ := s.usersOf(volume)
		return record.InputArtifacts(writer.GetSpec(), writer.GetPins())
	}
	return s.copyView().Desired(volume, node, filesToPrefetch)
}
