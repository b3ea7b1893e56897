package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// Each writable disk of a spec is a volume that the VM owns (volume.go). The record exists from the first
// spec that names the disk until the VM is deleted, and the first start creates the file. A volume that
// the spec has dropped keeps its record and its host, without a hold.
//
// A VM gets a new volume, with the same name and another uid, in only these cases:
//
//	case                                          the old volume
//	its user gives up a lost disk by name         is orphaned
//	it has never run, and tries another host      is deleted
//	with replace, it is told to leave its host    is orphaned
//	with replace, it has lost its host            is deleted once the guest has run with the new one
//
// The last two cases concern only ephemeral disks (disk_kind.go).

// ownVolume returns the volume of a VM's disk, or nil. The spec may have dropped the disk.
func (s *State) ownVolume(vm *logv1.VM, disk string) *logv1.ClusterVolume {
	return s.Volume(vmspec.OwnVolumeName(vm, disk))
}

// OwnVolumes returns all volumes that a VM owns, by name. They include dropped, replaced and deleted ones.
func (s *State) OwnVolumes(vm *logv1.VM) (list []*logv1.ClusterVolume) {
	prefix := uidKey(vm.Uid)
	s.idx.OwnVolumes.Ascend(prefix, func(key string, _ struct{}) bool {
		name, isOwn := strings.CutPrefix(key, prefix)
		if isOwn {
			list = append(list, s.Volume(name))
		}
		return isOwn
	})
	return list
}

// ShownVolumeName returns the name of a volume for users, which is VM/DISK for an own disk.
func (s *State) ShownVolumeName(volume *logv1.ClusterVolume) string {
	if vm := s.VMByUID(volume.Owner); vm != nil && !volume.IsReplaced() {
		return vm.Name + "/" + volume.Disk
	}
	return volume.Name
}

// HeldVolumes returns the named and own volumes of a VM's newest spec.
func (s *State) HeldVolumes(vm *logv1.VM) (list []*logv1.ClusterVolume) {
	for _, hold := range vm.Volumes {
		if v := s.Volume(hold.Volume); v != nil && !hold.Leaving {
			list = append(list, v)
		}
	}
	return list
}

// disksOf returns the own volumes of a VM's newest spec.
func (s *State) disksOf(vm *logv1.VM) []*logv1.ClusterVolume {
	return slices.DeleteFunc(s.HeldVolumes(vm), func(v *logv1.ClusterVolume) bool { return v.Owner == "" })
}

// isPlainDisk reports whether a volume belongs to a VM and has one copy. Users see it only as a disk of that VM.
func isPlainDisk(v *logv1.ClusterVolume) bool { return v.Owner != "" && v.Replication == nil }

func isLost(v *logv1.ClusterVolume) bool {
	return v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST
}

// hasVolumesOf reports whether a VM can start an earlier spec with the volumes that it holds.
func (s *State) hasVolumesOf(vm *logv1.VM, spec *blixardv1.VMSpec) bool {
	for _, disk := range vmspec.OwnDisks(spec) {
		if record.OwnHold(vm, disk.Name) == nil {
			return false
		}
	}

	// A start opens the replicated volumes of the newest spec, and no others. So each of them must be an own
	// disk of the earlier spec, which must have no further replicated disk.
	for _, hold := range vm.Volumes {
		isInNewest := !hold.Leaving
		isInEarlier := bootspec.HasOwnDisk(spec, hold.OwnDisk)
		if isInNewest == isInEarlier {
			continue
		}
		if s.Volume(hold.Volume).GetReplication() != nil {
			return false
		}
	}
	return true
}

// newOwnVolumes returns a volume for each disk of a VM's spec that has none. They are not stored yet.
// old is the VM with its previous spec, or nil.
func (tx *tx) newOwnVolumes(vm, old *logv1.VM) (created []*logv1.ClusterVolume) {
	for _, disk := range vmspec.OwnDisks(vm.Spec) {
		if tx.ownVolume(vm, disk.Name) != nil {
			continue
		}

		name := vmspec.OwnVolumeName(vm, disk.Name)
		uid := tx.uidOfEntry() + ".disk-" + disk.Name
		volume := tx.newVolume(name, uid, &logv1.VolumeSpec{SizeMib: disk.SizeMiB, Format: disk.Format})
		volume.Owner = vm.Uid
		volume.Disk = disk.Name
		volume.Ephemeral = tx.allowsEphemeralDisks(vm)
		volume.OvercommitMilli = tx.ownOvercommit(vm.Spec, disk.Name)

		// The VM's next start provides the content. But a running VM can't fail over until
		// an added disk has its copies, so the host creates a blank one at once.
		isAddedWithCopies := old != nil && vm.Spec.Copies > 1
		isCreatedAtOnce := isAddedWithCopies && vmspec.IsBlankDisk(vm.Spec, disk.Name)
		switch {
		case vm.TakeOver != "":
			volume.SetTakeOver(vm.TakeOver)
		case !isCreatedAtOnce:
			volume.SetWritten()
		}

		created = append(created, volume)
	}
	return created
}

// diskOvercommit returns the cluster's setting in thousandths. 1000 means no overcommit, and is the minimum.
func (s *State) diskOvercommit() uint32 {
	return max(s.meta.GetSettings().GetDiskOvercommitMilli(), 1000)
}

// ownOvercommit returns the overcommit of a new own volume. Only a writable layer is overcommitted.
func (s *State) ownOvercommit(spec *blixardv1.VMSpec, disk string) uint32 {
	isLayer := disk == bootspec.WritableLayerDisk && bootspec.WritableLayerMiB(spec.GetBoot()) > 0
	if isLayer {
		return s.diskOvercommit()
	}
	return 0
}

// bindingOvercommit returns the overcommit with which a volume gets its first host.
func (s *State) bindingOvercommit(volume *logv1.ClusterVolume) uint32 {
	isWritableLayer := volume.Owner != "" && volume.OvercommitMilli != 0
	if !isWritableLayer {
		return volume.OvercommitMilli
	}

	// The setting may have been raised since the volume was created, to help a container that waits for space.
	return max(volume.OvercommitMilli, s.diskOvercommit())
}

// ownDisksMiB returns the space that the own volumes of a new VM with a spec reserve.
func (s *State) ownDisksMiB(spec *blixardv1.VMSpec) (mib uint64) {
	for _, disk := range vmspec.OwnDisks(spec) {
		mib += record.SparseMiB(disk.SizeMiB, s.ownOvercommit(spec, disk.Name))
	}
	return mib
}

// returnsToDisks reports whether an unplaced VM with on_host_loss replace goes back to a host that has its disks.
// need has the VM's other requirements.
func (s *State) returnsToDisks(vm *logv1.VM, need schedule.Requirements) bool {
	disk := s.firstDiskWithContent(vm)
	if disk == nil {
		return false
	}
	node := s.Node(disk.NodeId)

	// A user has asked for these data, so only the removal of their host gives them up.
	if vm.AwaitsRestoredDisks {
		return true
	}

	// Otherwise the VM gives up its disks unless their host can run it now, or is just coming back.
	const mayMove = true
	s.addVolumeNeeds(&need, vm, mayMove)
	return s.isAboutToGetLease(node) || s.fitsNode(need, node)
}

func (s *State) nodeResponds(id uint64) bool { return record.Responds(s.Node(id)) }

// firstDiskWithContent returns a disk of a VM's newest spec that has a file and is not lost, or nil.
func (s *State) firstDiskWithContent(vm *logv1.VM) *logv1.ClusterVolume {
	for _, disk := range s.disksOf(vm) {
		if disk.IsCreated() && !s.isFileGone(disk) {
			return disk
		}
	}
	return nil
}

// isFileGone reports whether a volume with a host is lost, or will be because that host was removed.
func (s *State) isFileGone(volume *logv1.ClusterVolume) bool {
	node := s.Node(volume.NodeId)
	return isLost(volume) || node.GetHost() == nil || node.Lost
}

// isRenewedElsewhere reports whether the next placement of a VM replaces a lost disk on another host, which has its
// remaining disks. A restored cluster may have found them apart.
func (s *State) isRenewedElsewhere(vm *logv1.VM, disk *logv1.ClusterVolume) bool {
	if disk.Owner == "" || !getsNewDisksAnyway(vm) || !s.isFileGone(disk) {
		return false
	}

	remaining := s.firstDiskWithContent(vm)
	return remaining != nil && remaining.NodeId != disk.NodeId
}

// fitsNode reports whether a VM with a need can be placed on a node now.
func (s *State) fitsNode(need schedule.Requirements, node *logv1.Node) bool {
	if !placement.IsSchedulable(node) {
		return false
	}
	host := s.hostFor(node.Id, need, "")
	return len(schedule.Obstacles(nil, host, need)) == 0
}

// orphanReplacedOn orphans the replaced volumes that a VM has on its next host. The VM returns before it has run
// anywhere else, so no newer data justify a deletion.
func (tx *tx) orphanReplacedOn(vm *logv1.VM, host uint64) {
	for _, volume := range tx.OwnVolumes(vm) {
		if isKeptAside(volume) && volume.NodeId == host {
			mark.Reach("volumes: a VM returns to its replaced disk before it has run elsewhere")
			tx.orphanVolume(volume)
		}
	}
}

// replaceDisks gives a VM with on_host_loss replace new volumes for those that its next host lacks. The caller must store the modified vm.
func (tx *tx) replaceDisks(vm *logv1.VM, host *logv1.Node) {
	if !record.AllowsNewDisks(vm) {
		return
	}

	var replaced []string
	for _, volume := range tx.disksOf(vm) {
		isElsewhere := volume.NodeId != 0 && volume.NodeId != host.Id
		isUnavailable := isElsewhere || isLost(volume)
		if !isUnavailable {
			continue
		}

		// The owner has given up the data only for the loss of their host.
		hasLostHost := vm.HostLoss != nil || !tx.nodeResponds(volume.NodeId)
		if isLost(volume) || !hasLostHost {
			tx.orphanVolume(volume)
		} else {
			// The file is kept until the guest has run with the successor: see deleteReplaced.
			aside := tx.setAside(volume)
			tx.orphanOldCopies(aside)
		}
		record.RenewHold(vm, tx.storeSuccessor(volume))
		replaced = append(replaced, volume.Disk)
	}
	if len(replaced) == 0 {
		return
	}

	// The snapshot may have been restored to the old disks already. A new index requests the restore again.
	if vm.Restore != nil {
		vm.Restore = clone(vm.Restore)
		vm.Restore.Index = tx.index
	}
	tx.addEvent(vocab.EventDisksReplaced, vm.Name, host.Name, text.DisksReplaced.With(strings.Join(replaced, ", ")))
}

// isKeptAside reports whether an own volume has a successor, and its deletion has not begun.
func isKeptAside(volume *logv1.ClusterVolume) bool {
	return volume.IsReplaced() && !volume.IsDeleting()
}

// setAside frees the name of an own volume for its successor, and returns the renamed record.
func (tx *tx) setAside(volume *logv1.ClusterVolume) *logv1.ClusterVolume {
	tx.deleteRecord(volumeKey(volume.Name))

	// The name of an own volume ends with the uid of its owner, and so does the new name.
	namePrefix := strings.TrimSuffix(volume.Name, volume.Owner)
	aside := clone(volume)
	aside.Name = fmt.Sprintf("%sreplaced-%d-%d.%s", namePrefix, tx.meta.Generation, tx.index, volume.Owner)
	aside.Role = logv1.VolumeRole_VOLUME_ROLE_REPLACED
	tx.putRecord(volumeKey(aside.Name), aside)
	return aside
}

// storeSuccessor stores and returns a volume without data or host, under the name that old has released.
func (tx *tx) storeSuccessor(old *logv1.ClusterVolume) *logv1.ClusterVolume {
	// One entry can renew disks of the same name in several VMs, so the uid of an own disk contains its owner.
	isOwnDisk := old.Owner != ""
	suffix := "volume-" + old.Name
	if isOwnDisk {
		suffix = old.Owner + ".disk-" + old.Disk
	}
	uid := fmt.Sprintf("%d-%d.%s", tx.meta.Generation, tx.index, suffix)

	successor := tx.newVolume(old.Name, uid, clone(old.Spec))
	successor.Owner = old.Owner
	successor.Disk = old.Disk
	successor.Ephemeral = old.Ephemeral
	if isOwnDisk { // the VM's next start provides the content
		successor.SetWritten()
	}
	successor.OvercommitMilli = old.OvercommitMilli
	successor.Tags = old.Tags
	if copies.Wanted(old) > 1 {
		successor.Replication = &logv1.Replication{}
	}

	tx.putRecord(volumeKey(successor.Name), successor)
	return successor
}

// giveUpVolume orphans the files of a volume, and returns its empty successor. The caller must renew the holds.
func (tx *tx) giveUpVolume(v *logv1.ClusterVolume) *logv1.ClusterVolume {
	tx.orphanVolume(v)
	return tx.storeSuccessor(v)
}

// showsRun reports whether an observation proves that the guest has run on its host.
func showsRun(observed *logv1.Observation) bool {
	isUp := observed.Phase == logv1.Phase_PHASE_RUNNING || observed.Phase == logv1.Phase_PHASE_PAUSED
	return isUp || (observed.Finished && !observed.NeverRun)
}

// deleteReplaced deletes the volumes that a VM had on lost hosts, if an observation shows that the guest has run with their
// successors. The new files alone prove nothing, because they also exist after a start that has failed.
func (tx *tx) deleteReplaced(vm *logv1.VM, observed *logv1.Observation) {
	if !showsRun(observed) {
		return
	}

	for _, volume := range tx.OwnVolumes(vm) {
		if !isKeptAside(volume) {
			continue
		}

		// The guest may have run with another spec that lacks this disk, and then has not used the successor.
		startedSpec := tx.specOfGeneration(vm, observed.SpecGeneration)
		if bootspec.HasOwnDisk(startedSpec, volume.Disk) {
			tx.startVolumeDeletion(volume, tx.newDeletion(volume, logv1.DeletionCause_DELETION_CAUSE_REPLACED))
		}
	}
}

// specOfGeneration returns an earlier spec of a VM, or the newest one if the history lacks the generation.
func (s *State) specOfGeneration(vm *logv1.VM, generation uint32) *blixardv1.VMSpec {
	for _, g := range s.History(vm.Name) {
		if g.SpecGeneration == generation {
			return g.Spec
		}
	}
	return vm.Spec
}

// leaveDisks gives a VM that was told to leave node new disks for its next host, if it may have some. The caller
// must store the modified vm.
func (tx *tx) leaveDisks(vm *logv1.VM, node *logv1.Node) {
	placed := vm.Placement

	// The VM leaves because it didn't start here. Its disks are deleted only if they can't have data: this placement
	// has created them, and the host has confirmed that no guest has run. After a fence, nothing shows that.
	if placed.UnlessRun {
		isConfirmed := node.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
		mark.ReachIf(!isConfirmed, "volumes: a VM that did not start leaves its host by a fence")
		mark.ReachIf(isConfirmed && placed.HasDisks, "volumes: a VM that did not start leaves disks with earlier data")
		if isConfirmed && !placed.HasDisks {
			tx.deleteUnwrittenDisks(vm)
		}
		return
	}

	// An evacuated VM may return to this host.
	if placed.Evacuated || !record.AllowsNewDisks(vm) {
		return
	}

	var orphaned []string
	for _, volume := range tx.disksOf(vm) {
		if volume.IsCreated() {
			orphaned = append(orphaned, volume.Disk)
		}
		record.RenewHold(vm, tx.giveUpVolume(volume))
	}
	if len(orphaned) > 0 {
		tx.addEvent(vocab.EventDisksOrphaned, vm.Name, node.Name, text.DisksOrphaned.With(node.Name, strings.Join(orphaned, ", ")))
	}
}

// deleteUnwrittenDisks renews the disks that would tie a VM to a host on which it has never run.
func (tx *tx) deleteUnwrittenDisks(vm *logv1.VM) {
	for _, volume := range tx.disksOf(vm) {
		if isPlainDisk(volume) {
			tx.startVolumeDeletion(tx.setAside(volume), tx.newDeletion(volume, logv1.DeletionCause_DELETION_CAUSE_NEVER_RAN))
			record.RenewHold(vm, tx.storeSuccessor(volume))
		}
	}
}

// hasEarlierDisks reports whether a VM owns a volume that already has a host, and so may have data.
func (s *State) hasEarlierDisks(vm *logv1.VM) bool {
	return slices.ContainsFunc(s.OwnVolumes(vm), func(v *logv1.ClusterVolume) bool { return v.NodeId != 0 && !v.IsReplaced() })
}

// checkNoDisks refuses the removal of a host without VMs while it has a disk that a VM may need again.
func (s *State) checkNoDisks(node *logv1.Node) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	for _, volume := range s.volumesOf(node.Id) {
		if isObsoleteDisk(volume) || isLost(volume) {
			continue
		}
		owner := s.VMByUID(volume.Owner)
		if owner == nil || record.AllowsNewDisks(owner) {
			continue
		}

		isDropped := record.OwnHold(owner, volume.Disk) == nil
		if isDropped {
			return refuse(code, text.NodeHasDroppedDisk, node.Name, volume.Disk, owner.Name, volume.Name)
		}
		return refuse(code, text.NodeHasDisks, node.Name, owner.Name)
	}
	return nil
}

// loseDisk handles the loss of a plain disk, whose record is stored.
func (tx *tx) loseDisk(volume *logv1.ClusterVolume) {
	// No VM will miss a disk that has a successor or no owner.
	vm := tx.VMByUID(volume.Owner)
	if volume.IsReplaced() || vm == nil {
		tx.orphanVolume(volume)
		return
	}

	// An earlier version of the disk may now be the last one, so a user decides about it.
	for _, earlier := range tx.OwnVolumes(vm) {
		if isKeptAside(earlier) && earlier.Disk == volume.Disk {
			mark.Reach("volumes: a disk is lost while its predecessor is kept aside")
			tx.orphanVolume(earlier)
		}
	}
	tx.orphanOldCopies(volume)

	if !getsNewDisksAnyway(vm) {
		tx.addEvent(vocab.EventDiskMissing, vm.Name, volume.Node, text.DiskMissing.With(volume.Disk, volume.Status.Message))
	}
}

// loseDisksOn marks the plain disks that a VM has on a lost host as missing, although other VMs may keep the host's record for longer.
func (tx *tx) loseDisksOn(vm *logv1.VM, node *logv1.Node) {
	for _, v := range tx.disksOf(vm) {
		if isPlainDisk(v) && v.NodeId == node.Id {
			tx.loseVolume(v, text.HostLostPermanently.With(node.Name))
		}
	}
}

// getsNewDisksAnyway reports whether the next placement of a VM replaces its lost disks.
func getsNewDisksAnyway(vm *logv1.VM) bool { return vm.Placement == nil && record.AllowsNewDisks(vm) }

// MissingDisks returns the own volumes that a VM needs for its next start, and of which no in-sync copy is left.
func (s *State) MissingDisks(vm *logv1.VM) []*logv1.ClusterVolume {
	if getsNewDisksAnyway(vm) {
		return nil
	}

	hasData := func(disk *logv1.ClusterVolume) bool { return !isLost(disk) || len(copies.InSyncHosts(disk)) > 0 }
	return slices.DeleteFunc(s.disksOf(vm), hasData)
}

// whyDisksBlock returns the status of a VM that can't start because its disks or shares are missing, or empty strings.
func (s *State) whyDisksBlock(vm *logv1.VM) (reason vocab.VMReason, message string) {
	if missing := s.MissingDisks(vm); len(missing) > 0 {
		first := missing[0]
		advice := record.MissingDisksAdvice(vm, missing)
		return vocab.DiskMissing, text.DiskMissingWhy.With(first.Disk, first.Status.Message, advice)
	}
	if s.hasLostShare(vm) {
		return vocab.ShareMissing, text.ShareHostRemoved.With(vm.Name, s.tyingPath(vm))
	}
	return "", ""
}

// renewDisks replaces the named missing disks of vm with new ones. The start is refused if another
// disk is missing too, or if a named disk is not missing. The caller must store the modified vm.
func (tx *tx) renewDisks(vm *logv1.VM, names []string) *logv1.Response {
	missing := tx.MissingDisks(vm)
	if refusal := checkNamedDisksAreMissing(vm, names, missing); refusal != nil {
		return refusal
	}
	if len(missing) == 0 {
		return nil
	}
	if refusal := tx.checkCannotStartWith(tx.VM(vm.Name), missing); refusal != nil {
		return refusal
	}
	if refusal := tx.checkSpaceForNewDisks(vm, missing); refusal != nil {
		return refusal
	}

	for _, volume := range missing {
		record.RenewHold(vm, tx.giveUpVolume(volume))
	}
	tx.releaseOrphanedSpace()

	// The successors have no host yet. An unplaced VM binds them when it is placed.
	if vm.Placement != nil {
		tx.bindVolumesTo(vm, vm.Placement.NodeId)
	}
	tx.addEvent(vocab.EventDisksGivenUp, vm.Name, vm.GetPlacement().GetNode(), text.DisksGivenUp.With(strings.Join(names, ", ")))
	return nil
}

// checkNamedDisksAreMissing refuses a start unless its request names exactly the missing disks.
func checkNamedDisksAreMissing(vm *logv1.VM, names []string, missing []*logv1.ClusterVolume) *logv1.Response {
	// The disk may have come back since the user decided to give it up.
	for _, name := range names {
		isMissing := slices.ContainsFunc(missing, func(volume *logv1.ClusterVolume) bool { return volume.Disk == name })
		if !isMissing {
			return &logv1.Response{Error: text.Invalid("new_disks", text.DiskNotMissing, vm.Name, name)}
		}
	}

	// An empty disk never replaces a missing one unless the user asks for that by name.
	for _, volume := range missing {
		if !slices.Contains(names, volume.Disk) {
			advice := record.MissingDisksAdvice(vm, missing)
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.StartWithoutDisk, vm.Name, volume.Disk, volume.Status.Message, advice)
		}
	}
	return nil
}

// checkCannotStartWith refuses to give up a disk until the host has confirmed the stop of its VM. A host starts the
// VM as soon as the file is back, and before the state shows that. The guest would then write to an orphaned disk.
// So would a guest whose replicated volume was lost during its replication session.
func (s *State) checkCannotStartWith(vm *logv1.VM, missing []*logv1.ClusterVolume) *logv1.Response {
	mayRun := vm.Placement != nil && !vm.Deallocated
	if !mayRun || s.Node(vm.Placement.NodeId).GetLost() {
		return nil
	}

	for _, volume := range missing {
		if volume.NodeId == vm.Placement.NodeId {
			mark.Reach("volumes: a user gives up a disk with which its VM may still start")
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.DiskMayReturn, vm.Name, volume.Disk)
		}
	}
	return nil
}

// checkSpaceForNewDisks refuses a start if the VM's host lacks the space for it and for the successors of missing volumes.
func (s *State) checkSpaceForNewDisks(vm *logv1.VM, missing []*logv1.ClusterVolume) *logv1.Response {
	placed := vm.Placement
	if placed == nil {
		return nil
	}

	// The start may have enlarged the placement in vm, and the host has reserved only the stored one so far.
	stored := s.VM(vm.Name).Placement
	addedMiB := int64(placed.DiskMib - stored.DiskMib + s.idleMiB(vm))

	// Each successor takes over the space that the missing volume reserves on this host, if any.
	for _, volume := range missing {
		releasedMiB := copies.Reservations(volume)[placed.NodeId]
		addedMiB += int64(record.VolumeMiB(volume)) - releasedMiB
	}

	addedMiB = max(addedMiB, 0)
	return s.checkDiskSpace(s.Node(placed.NodeId), uint64(addedMiB))
}

// idleMiB returns the space that the idle writable layer of a VM reserves again at the next start.
func (s *State) idleMiB(vm *logv1.VM) (mib uint64) {
	for _, v := range s.disksOf(vm) {
		mib += record.FullMiB(v) - record.VolumeMiB(v)
	}
	return mib
}

// touchLayer notes a stored container whose writable layer has an outdated ClusterVolume.idle.
func (tx *tx) touchLayer(vm *logv1.VM) {
	if tx.outdatedLayer(vm) != nil {
		tx.touchedLayers = append(tx.touchedLayers, vm.Name)
	}
}

// outdatedLayer returns the writable layer of a VM if ClusterVolume.idle must change. The VM may be nil.
func (s *State) outdatedLayer(vm *logv1.VM) *logv1.ClusterVolume {
	if !bootspec.HasPrograms(vm.GetSpec().GetBoot()) {
		return nil
	}

	hold := record.OwnHold(vm, bootspec.WritableLayerDisk)
	layer := s.Volume(hold.GetVolume())
	isIdle := vm.Deallocated || vm.Placement == nil
	if layer == nil || layer.Idle == isIdle {
		return nil
	}
	return layer
}

// settleReservations makes the changes of reserved disk space that an operation can't make while it holds a copy of a node.
func (tx *tx) settleReservations() {
	for _, name := range tx.touchedLayers {
		if layer := tx.outdatedLayer(tx.VM(name)); layer != nil {
			tx.runTask(task{kind: ReservationTask, vm: name}, func() { tx.toggleLayerIdle(layer) })
		}
	}
	tx.touchedLayers = nil

	tx.releaseOrphanedSpace()
}

// toggleLayerIdle inverts ClusterVolume.idle of a writable layer, and updates the space that it reserves on its host.
func (tx *tx) toggleLayerIdle(old *logv1.ClusterVolume) {
	layer := clone(old)
	layer.Idle = !old.Idle
	tx.putRecord(volumeKey(layer.Name), layer)

	node := tx.Node(layer.NodeId)
	if node.GetHost() == nil {
		return
	}
	addedMiB := int64(record.VolumeMiB(layer)) - int64(record.VolumeMiB(old))
	node = copyNode(node)
	record.ReserveDisk(node, addedMiB)
	tx.putRecord(nodeKey(node.Id), node)
}
