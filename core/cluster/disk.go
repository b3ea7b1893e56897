package cluster

import (
	"cmp"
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
//	with replace, it is ordered off its host      is orphaned
//	with replace, it has lost its host            is deleted once the guest has run with the new one

// ownVolume returns the volume of a VM's disk, or nil. The spec may have dropped the disk.
func (s *State) ownVolume(vm *logv1.VM, disk string) *logv1.ClusterVolume {
	return s.Volume(vmspec.OwnVolumeName(vm, disk))
}

// OwnVolumes returns all volumes that a VM owns, by name. They include dropped, replaced and deleted ones.
func (s *State) OwnVolumes(vm *logv1.VM) (list []*logv1.ClusterVolume) {
	prefix := vm.Uid + "\x00"
	s.idx.OwnVolumes.Ascend(prefix, func(key string, _ struct{}) bool {
		name, isOwn := strings.CutPrefix(key, prefix)
		if isOwn {
			list = append(list, s.Volume(name))
		}
		return isOwn
	})
	return list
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

	// A start opens the replicated volumes of the newest spec, and no others.
	for _, hold := range vm.Volumes {
		isInBoth := !hold.Leaving && bootspec.HasOwnDisk(spec, hold.OwnDisk)
		isInNeither := hold.Leaving && !bootspec.HasOwnDisk(spec, hold.OwnDisk)
		if !isInBoth && !isInNeither && s.Volume(hold.Volume).GetReplication() != nil {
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

		uid := fmt.Sprintf("%d-%d.disk-%s", tx.meta.Generation, tx.index, disk.Name)
		v := tx.newVolume(vmspec.OwnVolumeName(vm, disk.Name), uid, &logv1.VolumeSpec{SizeMib: disk.SizeMiB, Format: disk.Format})
		v.Owner = vm.Uid
		v.Disk = disk.Name
		v.TakeOver = tx.pendingTakeOver(old)
		v.OvercommitMilli = tx.ownOvercommit(vm.Spec, disk.Name)

		// A running VM can't fail over until an added disk has its copies, so a blank one does not wait for a start.
		isCreatedAtOnce := old != nil && vm.Spec.Copies > 1 && vmspec.IsBlankDisk(vm.Spec, disk.Name)
		v.Written = !isCreatedAtOnce
		created = append(created, v)
	}
	return created
}

// ownOvercommit returns the overcommit of a new own volume. Only a writable layer is overcommitted.
func (s *State) ownOvercommit(spec *blixardv1.VMSpec, disk string) uint32 {
	isLayer := disk == bootspec.WritableLayerDisk && bootspec.WritableLayerMiB(spec.GetBoot()) > 0
	if isLayer {
		return s.diskOvercommit()
	}
	return 0
}

// bindingOvercommit returns the overcommit with which a volume gets its first host. A higher setting helps a container that waits for space.
func (s *State) bindingOvercommit(v *logv1.ClusterVolume) uint32 {
	if v.Owner == "" || v.OvercommitMilli == 0 {
		return v.OvercommitMilli
	}
	return max(v.OvercommitMilli, s.diskOvercommit())
}

// ownDisksMiB returns the space that the own volumes of a new VM with a spec reserve.
func (s *State) ownDisksMiB(spec *blixardv1.VMSpec) (mib uint64) {
	for _, disk := range vmspec.OwnDisks(spec) {
		mib += record.SparseMiB(disk.SizeMiB, s.ownOvercommit(spec, disk.Name))
	}
	return mib
}

// planTakeOver lets the unstored own volumes of a new VM begin as copies of the files in a host's directory.
// It returns that host, or nil without a take-over.
func (s *State) planTakeOver(vm *logv1.VM, own []*logv1.ClusterVolume, takeOver *logv1.TakeOver) (*logv1.Node, *logv1.Response) {
	if takeOver == nil {
		return nil, nil
	}
	directory := cmp.Or(takeOver.Directory, bootspec.MicrovmStateDir+"/"+vm.Name)
	if err := vmspec.ValidateTakeOver(vm.Spec, directory); err != nil {
		return nil, &logv1.Response{Error: err}
	}

	node := s.NodeByName(takeOver.Node)
	if node == nil {
		return nil, noNode(takeOver.Node)
	}
	if node.Host == nil {
		return nil, refuseField("take_over.node", text.TargetNotHost, takeOver.Node)
	}
	if resp := s.checkDiskSpace(node, s.ownDisksMiB(vm.Spec)); resp != nil {
		return nil, resp
	}

	for _, v := range own {
		v.TakeOver = directory
	}
	return node, nil
}

// returnsToDisks reports whether an unplaced VM with on_host_loss replace goes back to the host that has its disks.
// need has the VM's other requirements.
func (s *State) returnsToDisks(vm *logv1.VM, need schedule.Need) bool {
	disks := s.disksOf(vm)
	i := slices.IndexFunc(disks, func(v *logv1.ClusterVolume) bool {
		hasContent := v.Status.GetMade() || v.TakeOver != ""
		return hasContent && !isLost(v)
	})
	if i < 0 {
		return false
	}

	node := s.Node(disks[i].NodeId)

	// An operator has chosen the file after a restore, and only the removal of its host gives it up.
	isAccepted := vm.AssignmentRevision < s.meta.Restored && disks[i].Status.GetMade()
	if isAccepted && node.GetHost() != nil && !node.Lost {
		return true
	}

	// No host was lost since a take-over has named this one.
	isUntried := disks[i].Epoch.GetIndex() > vm.AssignmentRevision
	if isUntried && node.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE {
		return true
	}

	s.addVolumeNeeds(&need, vm, true)
	return s.isAboutToGetLease(node) || s.fitsNode(need, node)
}

// fitsNode reports whether a VM with a need can be placed on a node now.
func (s *State) fitsNode(n schedule.Need, node *logv1.Node) bool {
	return placement.IsSchedulable(node) && len(schedule.Obstacles(nil, s.hostFor(node.Id, n, ""), n)) == 0
}

// replaceDisks gives a VM with on_host_loss replace new volumes for those that its next host lacks. The caller must store the modified vm.
func (tx *tx) replaceDisks(vm *logv1.VM, host *logv1.Node) {
	if !record.AllowsNewDisks(vm) {
		return
	}

	// The VM returns before it has run anywhere else, so no newer data justify a deletion.
	for _, v := range tx.OwnVolumes(vm) {
		if v.Replaced && !v.Deleting && v.NodeId == host.Id {
			tx.orphanVolume(v)
		}
	}

	var replaced []string
	for _, v := range tx.disksOf(vm) {
		isElsewhere := v.NodeId != 0 && v.NodeId != host.Id
		if !isElsewhere && !isLost(v) {
			continue
		}

		if isLost(v) || v.Replication != nil {
			tx.orphanVolume(v)
		} else {
			tx.orphanOldCopies(tx.setAside(v), nil)
		}
		record.RenewHold(vm, tx.storeSuccessor(v))
		replaced = append(replaced, v.Disk)
	}
	if len(replaced) == 0 {
		return
	}

	if vm.Restore != nil { // the host may have restored the snapshot to the old disks
		vm.Restore = clone(vm.Restore)
		vm.Restore.Index = tx.index
	}
	tx.addEvent(vocab.EventDisksReplaced, vm.Name, host.Name, text.DisksReplaced.With(strings.Join(replaced, ", ")))
}

// setAside frees the name of an own volume for its successor, and returns the renamed record.
func (tx *tx) setAside(v *logv1.ClusterVolume) *logv1.ClusterVolume {
	tx.deleteRecord(volumeKey(v.Name))

	v = clone(v)
	v.Name = fmt.Sprintf("%sreplaced-%d-%d.%s", strings.TrimSuffix(v.Name, v.Owner), tx.meta.Generation, tx.index, v.Owner)
	v.Replaced = true
	tx.putRecord(volumeKey(v.Name), v)
	return v
}

// storeSuccessor stores and returns a volume without data or host, under the name that old has released.
func (tx *tx) storeSuccessor(old *logv1.ClusterVolume) *logv1.ClusterVolume {
	// One entry can renew disks of the same name in several VMs.
	suffix := "volume-" + old.Name
	if old.Owner != "" {
		suffix = old.Owner + ".disk-" + old.Disk
	}

	v := tx.newVolume(old.Name, fmt.Sprintf("%d-%d.%s", tx.meta.Generation, tx.index, suffix), clone(old.Spec))
	v.Owner = old.Owner
	v.Disk = old.Disk
	v.Written = old.Owner != ""
	v.OvercommitMilli = old.OvercommitMilli
	v.Tags = old.Tags
	if copies.Wanted(old) > 1 {
		v.Replication = &logv1.Replication{}
	}
	tx.putRecord(volumeKey(v.Name), v)
	return v
}

// giveUpVolume orphans the files of a volume, and returns its empty successor. The caller must renew the holds.
func (tx *tx) giveUpVolume(v *logv1.ClusterVolume) *logv1.ClusterVolume {
	tx.orphanVolume(v)
	return tx.storeSuccessor(v)
}

// deleteReplaced deletes the volumes that a VM had on lost hosts, if an observation shows that the guest has run with their
// successors. The new files alone prove nothing, because they also exist after a start that has failed.
func (tx *tx) deleteReplaced(vm *logv1.VM, o *logv1.Observation) {
	isUp := o.Phase == logv1.Phase_PHASE_RUNNING || o.Phase == logv1.Phase_PHASE_PAUSED
	hasRun := isUp || (o.Finished && !o.NeverRun)
	if !hasRun {
		return
	}

	for _, v := range tx.OwnVolumes(vm) {
		if v.Replaced && !v.Deleting && bootspec.HasOwnDisk(tx.specOfGeneration(vm, o.SpecGeneration), v.Disk) {
			tx.startVolumeDeletion(v)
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

// leaveDisks gives a VM that was ordered off node new disks for its next host, if it may have some. The caller
// must store the modified vm.
func (tx *tx) leaveDisks(vm *logv1.VM, node *logv1.Node) {
	p := vm.Placement
	if p.UnlessRun {
		// After a fence, nothing shows that no guest has written the disks.
		isConfirmed := node.Host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
		if isConfirmed && !p.HasDisks {
			tx.deleteUnwrittenDisks(vm)
		}
		return
	}
	if p.Evacuated || !record.AllowsNewDisks(vm) {
		return
	}

	var orphaned []string
	for _, v := range tx.disksOf(vm) {
		if v.Status.GetMade() {
			orphaned = append(orphaned, v.Disk)
		}
		record.RenewHold(vm, tx.giveUpVolume(v))
	}
	if len(orphaned) > 0 {
		tx.addEvent(vocab.EventDisksOrphaned, vm.Name, node.Name, text.DisksOrphaned.With(node.Name, strings.Join(orphaned, ", ")))
	}
}

// deleteUnwrittenDisks renews the disks that would tie a VM to a host on which it has never run.
func (tx *tx) deleteUnwrittenDisks(vm *logv1.VM) {
	for _, v := range tx.disksOf(vm) {
		if isPlainDisk(v) {
			tx.startVolumeDeletion(tx.setAside(v))
			record.RenewHold(vm, tx.storeSuccessor(v))
		}
	}
}

// hasEarlierDisks reports whether a VM owns a volume that already has a host, and so may have data.
func (s *State) hasEarlierDisks(vm *logv1.VM) bool {
	return slices.ContainsFunc(s.OwnVolumes(vm), func(v *logv1.ClusterVolume) bool { return v.NodeId != 0 && !v.Replaced })
}

// checkNoDisks refuses the removal of a host without VMs while it has a disk that a VM may need again.
func (s *State) checkNoDisks(node *logv1.Node) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	for _, v := range s.volumesOf(node.Id) {
		vm := s.VMByUID(v.Owner)
		isObsolete := v.Deleting || v.Replaced || isLost(v)
		if vm == nil || isObsolete || record.AllowsNewDisks(vm) {
			continue
		}
		if record.OwnHold(vm, v.Disk) == nil {
			return refuse(code, text.NodeHasDroppedDisk, node.Name, v.Disk, vm.Name, v.Name)
		}
		return refuse(code, text.NodeHasDisks, node.Name, vm.Name)
	}
	return nil
}

// loseDisk handles the loss of a plain disk, whose record is stored. For own, see notifyHost.
func (tx *tx) loseDisk(v *logv1.ClusterVolume, own *logv1.Node) {
	vm := tx.VMByUID(v.Owner)
	if v.Replaced || vm == nil {
		tx.orphanVolume(v)
		return
	}

	// An earlier version of the disk may now be the last one, so a user decides about it.
	for _, other := range tx.OwnVolumes(vm) {
		if other.Replaced && !other.Deleting && other.Disk == v.Disk {
			tx.orphanVolume(other)
		}
	}
	tx.orphanOldCopies(v, own)

	if !getsNewDisksAnyway(vm) {
		tx.addEvent(vocab.EventDiskMissing, vm.Name, v.Node, text.DiskMissing.With(v.Disk, v.Status.Message))
	}
}

// loseDisksOn marks the plain disks that a VM has on a lost host as missing, although other VMs may keep the host's record for longer.
func (tx *tx) loseDisksOn(vm *logv1.VM, node *logv1.Node) {
	for _, v := range tx.disksOf(vm) {
		if isPlainDisk(v) && v.NodeId == node.Id {
			tx.loseVolume(v, node, text.HostLostPermanently.With(node.Name))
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
	return slices.DeleteFunc(s.disksOf(vm), func(v *logv1.ClusterVolume) bool { return !isLost(v) || len(copies.InSyncHosts(v)) > 0 })
}

// whyDisksBlock returns the status of a VM that can't start because its disks are missing, or empty strings.
func (s *State) whyDisksBlock(vm *logv1.VM) (reason vocab.VMReason, message string) {
	missing := s.MissingDisks(vm)
	if len(missing) == 0 && s.hasLostShare(vm) {
		return vocab.ShareMissing, text.ShareHostRemoved.With(vm.Name, s.tyingPath(vm))
	}
	if len(missing) == 0 {
		return "", ""
	}
	return vocab.DiskMissing, text.DiskMissingWhy.With(missing[0].Disk, missing[0].Status.Message, record.MissingDisksAdvice(vm, missing))
}

// renewDisks replaces the named missing disks of vm with new ones. The start is refused if another
// disk is missing too, or if a named disk is not missing. The caller must store the modified vm.
func (tx *tx) renewDisks(vm *logv1.VM, names []string) *logv1.Response {
	missing := tx.MissingDisks(vm)
	for _, name := range names {
		if !slices.ContainsFunc(missing, func(v *logv1.ClusterVolume) bool { return v.Disk == name }) {
			return &logv1.Response{Error: text.Invalid("new_disks", text.DiskNotMissing, vm.Name, name)}
		}
	}
	for _, v := range missing {
		if !slices.Contains(names, v.Disk) {
			advice := record.MissingDisksAdvice(vm, missing)
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.StartWithoutDisk, vm.Name, v.Disk, v.Status.Message, advice)
		}
	}
	if len(missing) == 0 {
		return nil
	}
	if resp := tx.checkSpaceForNewDisks(vm, missing); resp != nil {
		return resp
	}

	for _, v := range missing {
		record.RenewHold(vm, tx.giveUpVolume(v))
	}
	tx.releaseOrphanedSpace()
	tx.renewRemoval(vm, nil)
	if vm.Placement != nil {
		tx.bindVolumesTo(vm, vm.Placement.NodeId)
	}
	tx.addEvent(vocab.EventDisksGivenUp, vm.Name, vm.GetPlacement().GetNode(), text.DisksGivenUp.With(strings.Join(names, ", ")))
	return nil
}

// checkSpaceForNewDisks refuses a start if the VM's host lacks the space for it and for the successors of missing volumes.
func (s *State) checkSpaceForNewDisks(vm *logv1.VM, missing []*logv1.ClusterVolume) *logv1.Response {
	p := vm.Placement
	if p == nil {
		return nil
	}

	added := int64(p.DiskMib - s.VM(vm.Name).Placement.DiskMib + s.idleMiB(vm))
	for _, v := range missing {
		added += int64(record.VolumeMiB(v)) - copies.Reservations(v)[p.NodeId]
	}
	return s.checkDiskSpace(s.Node(p.NodeId), uint64(max(added, 0)))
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
	if vm.GetSpec().GetBoot().GetProgram() == nil {
		return nil
	}

	layer := s.Volume(record.OwnHold(vm, bootspec.WritableLayerDisk).GetVolume())
	isIdle := vm.Deallocated || vm.Placement == nil
	if layer == nil || layer.Idle == isIdle {
		return nil
	}
	return layer
}

// settleReservations makes the changes of reserved disk space that an operation can't make while it holds a copy of a node.
func (tx *tx) settleReservations() {
	for _, name := range tx.touchedLayers {
		old := tx.outdatedLayer(tx.VM(name))
		if old == nil {
			continue
		}

		layer := clone(old)
		layer.Idle = !old.Idle
		tx.putRecord(volumeKey(layer.Name), layer)

		if node := tx.Node(layer.NodeId); node.GetHost() != nil {
			node = copyNode(node)
			record.ReserveDisk(node, int64(record.VolumeMiB(layer))-int64(record.VolumeMiB(old)))
			tx.putRecord(nodeKey(node.Id), node)
		}
	}
	tx.touchedLayers = nil
	tx.releaseOrphanedSpace()
}
