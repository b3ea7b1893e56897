package cluster

import (
	"cmp"
	"iter"
	"slices"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// An operator can settle an unlocated volume (locate.go) with a backup. The volume is then unpopulated:
//
//	unlocated ──► waiting, with a new uid ──► creating, on a host that fits its VM ──► ready
//	          accept                  PopulateVolumeOp                          the host reports the file
//
// A server copies the data to the host, as for an upload. No VM is placed with an unpopulated volume, so no start can
// create an empty file in its place. An unplaced VM reserves no memory, though. If all volumes got their hosts at
// once, they would all go to the first host that joins. So a volume gets its host only when it is next,
// and the VMs before it are placed.

// UnpopulatedVolumes yields the volumes that wait for the data of a backup, by name.
func (s *State) UnpopulatedVolumes() iter.Seq[*logv1.ClusterVolume] {
	return Find[*logv1.ClusterVolume](s, "", index.Unpopulated)
}

// HasUnpopulatedVolumes reports whether a volume waits for the data of a backup.
func (s *State) HasUnpopulatedVolumes() bool { return firstOf(s.UnpopulatedVolumes()) != nil }

// VolumesToPopulate yields the unpopulated volumes that have a responding host, or would get one. Those that have
// their host come first, and then those of the VMs that should run, in the order of their placement.
func (s *State) VolumesToPopulate(yield func(*logv1.ClusterVolume) bool) {
	queue := slices.SortedStableFunc(s.UnpopulatedVolumes(), func(a, b *logv1.ClusterVolume) int {
		return cmp.Compare(s.populateSortKey(a), s.populateSortKey(b))
	})

	for _, volume := range queue {
		if s.canPopulate(volume) && !yield(volume) {
			return
		}
	}
}

// canPopulate reports whether an unpopulated volume has a responding host, or would get one.
func (s *State) canPopulate(volume *logv1.ClusterVolume) bool {
	host := s.hostToPopulate(volume)
	return host != nil && !isUnresponsive(host)
}

// populateSortKey returns the key that sorts VolumesToPopulate.
func (s *State) populateSortKey(volume *logv1.ClusterVolume) string {
	vm := s.firstHolderOf(volume)
	switch {
	case volume.NodeId != 0:
		return "1"
	case vm == nil:
		return "4"
	case record.NeedsHost(vm):
		return "2" + pendingKey(vm)
	}
	return "3"
}

// firstHolderOf returns a VM that holds a volume, preferably one that should run, or nil.
func (s *State) firstHolderOf(volume *logv1.ClusterVolume) *logv1.VM {
	holders := s.holdersOf(volume)
	if i := slices.IndexFunc(holders, record.NeedsHost); i >= 0 {
		return holders[i]
	}
	return firstOf(slices.Values(holders))
}

// hostToPopulate returns the host that an unpopulated volume has, or would get now, or nil.
func (s *State) hostToPopulate(volume *logv1.ClusterVolume) *logv1.Node {
	if volume.NodeId != 0 {
		return s.Node(volume.NodeId)
	}
	if vm := s.firstHolderOf(volume); vm != nil {
		return s.hostForVolumesOf(vm)
	}

	// A rollback can use a dropped disk only on the host of its VM.
	if owner := s.VMByUID(volume.Owner); owner != nil {
		host := s.Node(s.hostOfVMOrItsData(owner))
		if host != nil && placement.IsSchedulable(host) && s.checkDiskSpace(host, record.VolumeMiB(volume)) == nil {
			return host
		}
	}
	return s.hostForVolumes(record.VolumeMiB(volume), nil)
}

// hostForVolumesOf returns a host that fits an unplaced VM with all its volumes, or nil.
func (s *State) hostForVolumesOf(vm *logv1.VM) *logv1.Node {
	// The file that an operator may still choose determines the host.
	if s.unlocatedVolumeOf(vm) != nil {
		return nil
	}

	// A trial also tests the data of a VM that it can't start.
	if s.IsTrial() && !record.NeedsHost(vm) {
		return s.hostForTriedVolumes(vm)
	}

	// Such a VM waits until its user restarts it without the old directories. Its volumes must be ready for that.
	hasLostShare := s.hasLostShare(vm)
	if hasLostShare {
		vm = copyVM(vm)
		vm.ShareNodeId = 0
	}

	const mayMove = false
	need := s.instanceNeed(vm)
	s.addVolumeNeeds(&need, vm, mayMove)
	if host := s.chooseHostToPopulate(need); host != nil {
		return host
	}
	if record.NeedsHost(vm) && !hasLostShare {
		return nil
	}

	// A VM that does not start yet need not fit beside the running ones, and its directories can be provided later.
	need.Shares = false
	need.Directories = nil
	need.Resources = need.OnlyDisk()
	need.Ports = nil
	return s.chooseHostToPopulate(need)
}

// chooseHostToPopulate returns the best host for a need, or nil. It spares the hosts that may have the file of an unlocated
// volume, because the VM of that file can run nowhere else, and has not reserved its memory yet.
func (s *State) chooseHostToPopulate(need schedule.Requirements) *logv1.Node {
	candidates := func(yield func(*schedule.Host) bool) {
		for host := range s.emptiestFirst(&need) {
			if !s.mayHoldUnlocatedVolume(s.Node(host.ID)) && !yield(host) {
				return
			}
		}
	}

	id, _, fits := schedule.Choose(candidates, &need)
	if !fits {
		return nil
	}
	return s.Node(id)
}

// unpopulatedVolumeOf returns the unpopulated volume of a VM that has the latest change, or nil.
func (s *State) unpopulatedVolumeOf(vm *logv1.VM) (latest *logv1.ClusterVolume) {
	for _, hold := range vm.Volumes {
		volume := s.Volume(hold.Volume)
		if volume.GetPending().GetPopulateFrom() != nil && volume.Revision >= latest.GetRevision() {
			latest = volume
		}
	}
	return latest
}

// whyPopulatingBlocks returns the status of a VM that holds an unpopulated volume, or "".
func (s *State) whyPopulatingBlocks(vm *logv1.VM) (reason vocab.VMReason, message string) {
	volume := s.unpopulatedVolumeOf(vm)
	if volume == nil {
		return "", ""
	}
	if volume.Owner != "" {
		return vocab.DisksRestoring, text.DiskUnlocated.With(volume.Disk, volume.Status.Message)
	}
	return vocab.DisksRestoring, text.ItsVolumeNotReady.With(volume.Name, volume.Status.Message)
}

// validatePopulateSource returns an error if a volume can't grow to the size of its backup.
func validatePopulateSource(volume *logv1.ClusterVolume, source *logv1.PopulateSource) *logv1.Error {
	if source.SizeMib <= volume.Spec.SizeMib {
		return nil
	}

	const anyValidName = "a" // no user could choose the name of an own disk
	return vmspec.ValidateVolume(anyValidName, &logv1.VolumeSpec{SizeMib: source.SizeMib, CopyCount: volume.Spec.CopyCount})
}

// beginPopulating lets an unlocated volume wait for the data of a backup.
func (tx *tx) beginPopulating(old *logv1.ClusterVolume, uid string, source *logv1.PopulateSource) {
	volume := withoutFiles(old, uid)
	volume.SetPopulateFrom(clone(source))
	volume.Spec.SizeMib = max(volume.Spec.SizeMib, source.SizeMib) // the backup may be newer than the record
	volume.Status.Message = text.PopulateWaits.With()
	volume.IsTried = tx.IsTrial()

	tx.passHoldsOn(old, volume)
	tx.putRecord(volumeKey(volume.Name), volume)
	tx.dropCloneSnapshots(volume)
	tx.addEvent(vocab.EventVolumeAccepted, "", "", text.BackupAccepted.With(volume.Name))
}

// populateVolume records the progress or the failure of an attempt. The first progress gives the volume its host.
func (tx *tx) populateVolume(op *logv1.PopulateVolumeOp) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	old := tx.VolumeByUID(op.Uid)
	if old.GetPending().GetPopulateFrom() == nil {
		return refuse(code, text.NothingToPopulate, op.Uid)
	}

	hasFailed := op.Error != ""
	if old.NodeId == 0 && !hasFailed {
		host := tx.hostToPopulate(old)
		if host == nil {
			return refuse(code, text.NoHostToPopulate, old.Name)
		}
		tx.bindUnpopulated(old, copyNode(host))
	}

	volume := clone(tx.Volume(old.Name))
	volume.Status.Message = text.PopulateProgress.With(volume.Node, min(op.Percent, 100))
	if hasFailed {
		volume.Status.Message = text.PopulateFailed.With(op.Error)
	}
	tx.putRecord(volumeKey(volume.Name), volume)
	return volumeResponse(volume)
}

// bindUnpopulated binds a volume to a host, together with the other unpopulated volumes of its VM. host must be a copy, and is stored.
func (tx *tx) bindUnpopulated(first *logv1.ClusterVolume, host *logv1.Node) {
	volumes := []*logv1.ClusterVolume{first}
	if vm := tx.firstHolderOf(first); vm != nil {
		volumes = tx.HeldVolumes(vm)
	}

	for _, volume := range volumes {
		if volume.GetPending().GetPopulateFrom() == nil || volume.NodeId != 0 {
			continue
		}

		volume = clone(volume)
		tx.bindVolume(volume, host)
		volume.Status.Message = text.PopulateProgress.With(host.Name, 0)
		tx.putRecord(volumeKey(volume.Name), volume)
	}
	tx.putRecord(nodeKey(host.Id), host)
}
