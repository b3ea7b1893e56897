package cluster

import (
	"cmp"
	"maps"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// All volumes that a VM writes have the same number of copies: the highest among them and the VM's spec. Only a request
// that names a lower number takes a copy away. A stopped VM may share a volume with another one, so it adapts when it starts.

// HostCount returns the number of hosts, which limits the number of copies.
func (s *State) HostCount() int { return s.hostCount }

// checkCopyCount refuses more copies than the cluster has hosts.
func (s *State) checkCopyCount(count uint32) *logv1.Response {
	if count > 1 && int(count) > s.hostCount {
		return refuseField("spec.copies", text.CopiesNeedHosts, count, s.hostCount)
	}
	return nil
}

// defaultCopyCount returns spec.copies for a new VM: the spec's own number, or else the cluster's setting if it applies.
func (s *State) defaultCopyCount(spec *blixardv1.VMSpec) uint32 {
	standard := min(s.meta.Settings.GetDefaultCopies(), uint32(s.hostCount))
	count := vmspec.DefaultCopyCount(spec, standard, s.Volume)
	if count == spec.Copies {
		return count
	}
	count = min(count, s.PossibleCopies(spec, nil))
	if count == 1 {
		return 0
	}

	// The user has not asked for copies, so they must not be the reason why no host could ever run the VM.
	plain := s.specNeed(spec)
	replicated := s.specNeed(spec)
	replicated.Wants = append(replicated.Wants, vmspec.WantCopies)
	replicated.DiskFiles = replicated.Nix
	replicated.SharedPaths = vmspec.DataPaths(spec, nil)
	fitsEmptyHost := func(need schedule.Requirements) bool {
		hosts := s.candidates(s.hosts.FittingWhenEmpty(&need), need)
		return schedule.FitsWhenEmpty(hosts, need)
	}
	if !fitsEmptyHost(replicated) && fitsEmptyHost(plain) {
		return 0
	}
	return count
}

// writtenVolumes returns the stored volumes that the spec of a VM, which may be nil, lets it write.
func (s *State) writtenVolumes(vm *logv1.VM) (list []*logv1.ClusterVolume) {
	for _, hold := range vm.GetVolumes() {
		if hold.ReadOnly || hold.Leaving {
			continue
		}
		if volume := s.VolumeByUID(hold.Uid); volume != nil {
			list = append(list, volume)
		}
	}
	return list
}

// copyCount returns the number of copies for the volumes that a VM writes. old is the VM before a change of its spec, or nil.
func (s *State) copyCount(vm, old *logv1.VM) uint32 {
	// A spec that asks for fewer copies than before lowers the volumes that the VM has written so far.
	// 0 means that a spec names no number, so a change from 0 to 1 also asks for fewer.
	oldCount := old.GetSpec().GetCopies()
	asksForFewer := vm.Spec.Copies < oldCount || (vm.Spec.Copies == 1 && oldCount == 0)
	var lowered []*logv1.ClusterVolume
	if asksForFewer {
		lowered = s.writtenVolumes(old)
	}

	// Any other volume raises the count to its own, so that it loses no copy just because this VM mounts it.
	count := max(vm.Spec.Copies, 1)
	for _, volume := range s.writtenVolumes(vm) {
		followsSpec := volume.Owner != "" && vm.Spec.Copies != 0
		if followsSpec || slices.Contains(lowered, volume) {
			continue
		}
		count = max(count, volume.Spec.CopyCount)
	}
	return count
}

// planCopyCount returns the edits that give volumes a number of copies, or a refusal. vm writes them, and may be nil.
// Each volume gets an edit, even if it doesn't change, because the caller may add to it.
func (s *State) planCopyCount(vm *logv1.VM, volumes []*logv1.ClusterVolume, count uint32) (edits []*copies.Edit, _ *logv1.Response) {
	for _, volume := range volumes {
		edit := s.copyView().Edit(volume)
		edits = append(edits, edit)
		if copies.Wanted(volume) == int(count) {
			continue
		}

		// A stopped VM leaves a volume as it is while a started one writes it.
		writer := copies.Writer(volume, s.VolumeUses(volume.Uid))
		hasOtherWriter := writer != nil && writer.Uid != vm.GetUid()
		if hasOtherWriter && !writer.Deallocated {
			continue
		}

		if refusal := s.checkLeavingWriters(volume, count); refusal != nil {
			return nil, refusal
		}

		edit.SetWanted(count)
		if refusal := checkReplicable(edit.Volume, volume); refusal != nil {
			return nil, refusal
		}

		if vm == nil || count <= 1 {
			continue
		}
		maySupportCopies := vmspec.Supports(vm.Spec, vmspec.Copies) || vmspec.NixBuilt(vm.Spec)
		if !maySupportCopies {
			return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CopiesUnsupported, volume.Name)
		}
	}
	return edits, nil
}

// checkLeavingWriters refuses a single copy for a named volume while a VM that writes it is leaving its host.
// The request to leave can't be withdrawn, so the VM would lose its placement on the only host that has its data.
// An own disk needs no check here, because it follows a named volume or the spec of its VM.
func (s *State) checkLeavingWriters(volume *logv1.ClusterVolume, count uint32) *logv1.Response {
	if count > 1 || volume.Owner != "" {
		return nil
	}

	for vm, readOnly := range s.VolumeUses(volume.Uid) {
		if refusal := s.checkNotBusy(vm, toStayOnHost); refusal != nil && !readOnly {
			return refusal
		}
	}
	return nil
}

// planVolumeCopyCounts returns the changes of stored volumes that a VM's new spec requires, and sets the number of copies
// in the volumes that are created with it. old is nil for a new VM.
func (tx *tx) planVolumeCopyCounts(vm, old *logv1.VM, created []*logv1.ClusterVolume) ([]*copies.Edit, *logv1.Response) {
	// A clone is not refused for a lack of hosts. It gets as many copies as it can.
	isClone := old == nil && vm.Restore != nil
	asksForMore := vm.Spec.Copies > old.GetSpec().GetCopies()
	if asksForMore && !isClone {
		if refusal := tx.checkCopyCount(vm.Spec.Copies); refusal != nil {
			return nil, refusal
		}
	}

	if refusal := tx.checkCopyHosts(vm, old); refusal != nil && !isClone {
		return nil, refusal
	}

	count := tx.copyCount(vm, old)
	for _, volume := range created {
		count = max(count, volume.Spec.CopyCount)
	}

	edits, refusal := tx.planCopyCount(vm, tx.writtenVolumes(vm), count)
	if refusal != nil {
		return nil, refusal
	}
	for _, edit := range edits {
		if refusal := tx.planOwnVolume(vm, edit); refusal != nil {
			return nil, refusal
		}
	}

	if count > 1 {
		if refusal := replicateNewVolumes(vm, created, count); refusal != nil {
			return nil, refusal
		}
	}
	return edits, tx.checkAddedDiskSpace(vm, old, edits)
}

// replicateNewVolumes gives count copies to those unstored volumes that a VM writes, or returns a refusal.
func replicateNewVolumes(vm *logv1.VM, created []*logv1.ClusterVolume, count uint32) *logv1.Response {
	for _, volume := range created {
		// A clone also gets new volumes for those that it only reads.
		isOnlyRead := slices.ContainsFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool {
			return hold.Uid == volume.Uid && hold.ReadOnly
		})
		if isOnlyRead {
			continue
		}
		if volume.Spec.SizeMib > vmspec.MaxReplicatedMiB {
			return &logv1.Response{Error: text.Invalid("spec.copies", text.CopiesTooLarge)}
		}

		volume.Spec.CopyCount = count
		volume.Replication = &logv1.Replication{}
	}
	return nil
}

// planOwnVolume adapts a volume to the new spec of a VM, if it is one of the VM's own disks.
func (s *State) planOwnVolume(vm *logv1.VM, edit *copies.Edit) *logv1.Response {
	volume := edit.Volume
	if volume.Owner == "" {
		return nil
	}

	// A disk can't get its first mirror while there is no content to copy.
	becomesReplicated := volume.Replication != nil && s.Volume(volume.Name).Replication == nil
	awaitsTakeOver := volume.GetPending().GetTakeOver() != ""
	lacksContent := s.copyView().IsLost(volume) || awaitsTakeOver
	if becomesReplicated && lacksContent {
		mark.Reach("copies: a disk without content is to get its first mirror")
		return refuseField("spec.copies", text.CopiesNeedDisks, vm.Name)
	}

	for _, disk := range vmspec.OwnDisks(vm.Spec) {
		if disk.Name == volume.Disk {
			return s.growCopies(edit, disk.SizeMiB)
		}
	}
	return nil
}

// planStartCopyCounts returns the edits that adapt the volumes of a starting VM to each other, or a refusal.
func (s *State) planStartCopyCounts(vm *logv1.VM) ([]*copies.Edit, *logv1.Response) {
	return s.planCopyCount(vm, s.writtenVolumes(vm), s.copyCount(vm, nil))
}

// equalizeCopyCounts carries out planStartCopyCounts for a VM that is not deallocated, and reports whether a volume has changed.
func (tx *tx) equalizeCopyCounts(vm *logv1.VM) bool {
	if vm.Deallocated || vm.Deleting {
		return false
	}

	// admitStart has checked this plan, and a refusal has no edits.
	edits, _ := tx.planStartCopyCounts(vm)
	return tx.storeCopyCounts(edits)
}

// storeCopyCounts stores the results of planCopyCount, and reports whether a volume has changed.
func (tx *tx) storeCopyCounts(edits []*copies.Edit) (isChanged bool) {
	for _, edit := range edits {
		if edit.IsChanged() {
			isChanged = true
			tx.storeEdit(edit)
		}
	}
	return isChanged
}

// checkAddedDiskSpace refuses a change if a host lacks the space for all that the edits and the new spec of vm add.
// old is the VM before the change of its spec, or nil.
func (s *State) checkAddedDiskSpace(vm, old *logv1.VM, edits []*copies.Edit) *logv1.Response {
	if old == nil && len(edits) == 0 { // the usual create
		return nil
	}
	addedMiB := copies.AddedReservations(edits, s.Volume)

	if placed := old.GetPlacement(); placed != nil {
		// The placement does not shrink before the new spec runs.
		placementMiB := max(s.specNeed(vm.Spec).DiskMiB, placed.DiskMib)
		if vm.Deallocated {
			placementMiB = record.KeptDiskMiB(vm.Spec, placementMiB)
		}

		const mayMove = false
		unreservedMiB := s.addVolumeNeeds(&schedule.Requirements{}, vm, mayMove) // only the result is used
		addedMiB[placed.NodeId] += int64(placementMiB - placed.DiskMib + unreservedMiB)
	}

	for _, id := range slices.Sorted(maps.Keys(addedMiB)) {
		node := s.Node(id)
		if node.GetHost() == nil || addedMiB[id] <= 0 {
			continue
		}
		if refusal := s.checkDiskSpace(node, uint64(addedMiB[id])); refusal != nil {
			return refusal
		}
	}
	return nil
}

// storeVolumeCopyCounts stores the results of planVolumeCopyCounts, and the new volumes of a VM. The caller must not hold a copy of a node.
func (tx *tx) storeVolumeCopyCounts(vm *logv1.VM, edits []*copies.Edit, created []*logv1.ClusterVolume) {
	for _, edit := range edits {
		tx.storeEdit(edit)
	}

	for _, volume := range created {
		isOwnDisk := volume.Owner == vm.Uid
		if !isOwnDisk {
			volume.Project = cmp.Or(vm.Project, tx.cmd.GetProject()) // the VM may join with this entry
			tx.addEvent(vocab.EventVolumeCreated, "", "", text.VolumeCreated.With(volume.Name, volume.Spec.SizeMib))
		}
		tx.putRecord(volumeKey(volume.Name), volume)
	}
}

// checkReplicable refuses the change of a volume from old to next if it gives copies to a volume which can't have them now.
func checkReplicable(next, old *logv1.ClusterVolume) *logv1.Response {
	if next.Replication != nil && record.IsVolumeMigrating(old) {
		mark.Reach("copies: a volume is to get copies while it moves")
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeMoving, next.Name)
	}
	if err := vmspec.ValidateVolume(placeholderName, next.Spec); err != nil {
		return &logv1.Response{Error: err}
	}
	return nil
}

// growCopies grows a volume and its mirrors to at least mib, or returns a refusal.
func (s *State) growCopies(edit *copies.Edit, mib uint64) *logv1.Response {
	volume := edit.Volume
	if mib <= volume.Spec.SizeMib {
		return nil
	}
	if copies.Wanted(volume) > 1 && mib > vmspec.MaxReplicatedMiB {
		return &logv1.Response{Error: text.Invalid("spec.size_bytes", text.CopiesTooLarge)}
	}

	hosts := edit.Grow(mib)
	for _, id := range hosts {
		node := s.Node(id)
		if node.GetHost() == nil {
			continue
		}

		stored := s.Volume(volume.Name) // with the size before Grow
		addedMiB := record.VolumeMiB(volume) - record.VolumeMiB(stored)
		if refusal := s.checkDiskSpace(node, addedMiB); refusal != nil {
			return refusal
		}
	}
	return nil
}

// changeableVolume returns a volume that a user may change by its name, or a refusal.
func (s *State) changeableVolume(name string) (*logv1.ClusterVolume, *logv1.Response) {
	volume := s.Volume(name)
	switch {
	case volume == nil:
		return nil, noVolume(name)
	case volume.IsDeleting():
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeDeleting, name)
	case volume.IsStaged():
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.VolumeStaged, name)
	case volume.Owner != "": // an own disk follows the spec of its VM
		owner := s.VMByUID(volume.Owner)
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CopiesOfOwnDisk, name, owner.GetName())
	}
	return volume, nil
}

// setCopyCount sets the number of copies of a volume, and of the other volumes of the VM that writes it.
func (tx *tx) setCopyCount(op *logv1.SetCopyCountOp) *logv1.Response {
	volume, refusal := tx.changeableVolume(op.Name)
	if refusal != nil {
		return refusal
	}

	count := max(op.CopyCount, 1)
	writer, _ := tx.usersOf(volume)
	affected, refusal := tx.volumesSharingCount(volume, writer, count)
	if refusal != nil {
		return refusal
	}
	edits, refusal := tx.planCopyCount(writer, affected, count)
	if refusal != nil {
		return refusal
	}

	// Only an increase needs enough hosts, so the number can still be lowered after hosts were removed.
	if int(count) > copies.Wanted(volume) {
		if refusal := tx.checkCopyCount(count); refusal != nil {
			return refusal
		}
	}
	if refusal := tx.checkAddedDiskSpace(writer, nil, edits); refusal != nil {
		return refusal
	}

	tx.storeCopyCounts(edits)
	return volumeResponse(tx.Volume(volume.Name))
}

// volumesSharingCount returns the volumes that get count copies if a user requests that for one of them, or a
// refusal. writer may be nil.
func (s *State) volumesSharingCount(volume *logv1.ClusterVolume, writer *logv1.VM, count uint32) ([]*logv1.ClusterVolume, *logv1.Response) {
	written := s.writtenVolumes(writer)
	if !slices.Contains(written, volume) {
		return []*logv1.ClusterVolume{volume}, nil
	}

	if int(count) < copies.Wanted(volume) {
		if count < writer.Spec.Copies { // the spec would raise the number again
			return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.CopiesBelowSpec, writer.Name, writer.Spec.Copies, count)
		}
		return written, nil
	}

	// The volumes of a stopped VM can differ. A request for more copies must take none from the others.
	hasMore := func(other *logv1.ClusterVolume) bool { return copies.Wanted(other) > int(count) }
	return slices.DeleteFunc(written, hasMore), nil
}

// recoverVolume requests the recovery of a volume, and of the others of its VM that have no in-sync copy on that host.
func (tx *tx) recoverVolume(op *logv1.RecoverVolumeOp) *logv1.Response {
	volume := tx.Volume(op.Name)
	if volume == nil {
		return noVolume(op.Name)
	}
	from := tx.NodeByName(op.From)
	if from == nil {
		return noNode(op.From)
	}

	view := tx.copyView()
	if err := view.WhyNotRecoverable(volume, from); err != nil {
		return &logv1.Response{Error: err}
	}
	group, _ := tx.groupOf(volume)
	edits, err := view.Recover(group, from)
	if err != nil {
		return &logv1.Response{Error: err}
	}

	for _, edit := range edits {
		tx.storeEdit(edit)
	}
	tx.repairCopies() // now, so that the response shows the first steps
	return volumeResponse(tx.Volume(volume.Name))
}

// verifyVolume requests the comparison of the in-sync copies of a volume.
func (tx *tx) verifyVolume(op *logv1.VerifyVolumeOp) *logv1.Response {
	volume := tx.Volume(op.Name)
	if volume == nil {
		return noVolume(op.Name)
	}

	edit := tx.copyView().Edit(volume)
	if err := edit.Verify(); err != nil {
		return &logv1.Response{Error: err}
	}
	tx.storeEdit(edit)
	return volumeResponse(tx.Volume(volume.Name))
}

// repairVolume requests that the copies of a volume get the version of one host where they differ.
func (tx *tx) repairVolume(op *logv1.RepairVolumeOp) *logv1.Response {
	volume := tx.Volume(op.Name)
	if volume == nil {
		return noVolume(op.Name)
	}
	from := tx.NodeByName(op.From)
	if from == nil {
		return noNode(op.From)
	}

	group, _ := tx.groupOf(volume)
	edit := tx.copyView().Edit(volume)
	if err := edit.Repair(group, from); err != nil {
		return &logv1.Response{Error: err}
	}

	tx.storeEdit(edit)
	tx.repairCopies() // now, so that the response shows the first steps
	return volumeResponse(tx.Volume(volume.Name))
}
