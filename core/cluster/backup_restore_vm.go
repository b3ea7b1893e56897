package cluster

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// The disks of a backup fit the guest that has written them. So a restored VM gets the effective spec of its backup,
// with the image, the kernel and the writable layer of that time. No name of an image is looked up again.

// FallbackGeneration returns the earlier generation with which a VM starts while its newest spec is not built, or nil.
func (s *State) FallbackGeneration(vm *logv1.VM) *logv1.Generation { return s.fallbackGeneration(vm) }

// StartingSystem returns the store path of the Nix system with which a VM would start, or "" if it has none or that is not
// known yet. isBuilt reports whether a host has ever reported that system.
func (s *State) StartingSystem(vm *logv1.VM) (storePath string, isBuilt bool) {
	if earlier := s.fallbackGeneration(vm); earlier != nil {
		return earlier.Runner.StorePath, true
	}
	return record.SystemPath(vm.Spec, vm.Runner), vm.Runner != nil
}

// restoreSavedVM gives a stopped VM the spec and the disks of a backup, or creates a stopped VM with them.
func (tx *tx) restoreSavedVM(restored *logv1.RestoredVM) *logv1.Response {
	saved, refusal := tx.checkedGeneration(restored)
	if refusal != nil {
		return refusal
	}

	tx.restoredProject = restored.Project
	if restored.Uid == "" {
		refusal = tx.createSavedVM(restored, saved)
	} else {
		refusal = tx.revertToSavedVM(restored, saved)
	}
	if refusal != nil {
		return refusal
	}

	vm := copyVM(tx.VM(restored.Name))
	vm.ChangeRevision = tx.index
	addExistingPaths(vm, restored.ExistingPaths)
	vm.DesiredContainers = restoredContainers(vm, restored.DesiredContainers)
	vm.Tags, refusal = tx.restoredTags(vm.Tags, restored.Tags)
	if refusal != nil {
		return refusal
	}
	vm.Project, refusal = joinProject(vm.Name, vm.Project, restored.Project)
	if refusal != nil {
		return refusal
	}
	tx.storeWithRestoredData(vm)
	if path := record.SystemPath(saved.Spec, saved.Runner); path != "" {
		tx.recordHolder(restored.SystemNodeId, path)
	}

	// Each staged volume had one copy. The others are requested now, because the VM may stay stopped for long.
	edits, refusal := tx.planStartCopyCounts(vm)
	if refusal != nil {
		return refusal
	}
	tx.storeCopyCounts(edits)
	tx.addEvent(vocab.EventDataRestored, vm.Name, vm.Placement.GetNode(), text.SpecGeneration.With(vm.SpecGeneration))
	return nil
}

// checkedGeneration returns a copy of the generation of a restored VM, or a refusal. A repository is not trusted.
func (s *State) checkedGeneration(restored *logv1.RestoredVM) (*logv1.Generation, *logv1.Response) {
	saved := restored.Generation
	if err := vmspec.ValidateSaved(restored.Name, saved); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	if refusal := s.checkArtifacts(record.InputArtifacts(saved.Spec, saved.Pins)); refusal != nil {
		return nil, refusal
	}
	if refusal := cmp.Or(s.checkLeaseLength(saved.Spec), checkExistingPaths(restored.ExistingPaths)); refusal != nil {
		return nil, refusal
	}

	if s.IsTrial() { // so that another backup can replace a damaged one
		original := &logv1.VM{Name: restored.Name, Spec: saved.Spec}
		saved = clone(saved)
		isolateSpec(saved.Spec, original)
		isolateSpec(saved.WrittenSpec, original)
	}

	return &logv1.Generation{
		Spec:        s.withDefaults(vmspec.AsRequest(saved.Spec)),
		WrittenSpec: saved.WrittenSpec,
		Pins:        saved.Pins,
		Runner:      saved.Runner,
	}, nil
}

// createSavedVM creates a stopped VM with the disks of its backup.
func (tx *tx) createSavedVM(restored *logv1.RestoredVM, saved *logv1.Generation) *logv1.Response {
	op := &logv1.CreateVMOp{Name: restored.Name, Spec: vmspec.AsRequest(saved.Spec), Stopped: true}
	if refusal := tx.checkCreateVM(op); refusal != nil {
		return refusal
	}

	vm := tx.newVMRecord(op, op.Spec, nil)
	vm.WrittenSpec = saved.WrittenSpec
	vm.SpecRevision = tx.index
	vm.Pins = saved.Pins
	vm.Runner = saved.Runner
	tx.restoreShares(vm, restored)
	if refusal := tx.restoreOwnDisks(vm, saved, restored.Disks, tx.allowsEphemeralDisks(vm)); refusal != nil {
		return refusal
	}

	empty := tx.newOwnVolumes(vm, nil)
	if refusal := tx.claimResources(vm, empty); refusal != nil {
		return refusal
	}
	edits, refusal := tx.planVolumeCopyCounts(vm, nil, empty)
	if refusal != nil {
		return refusal
	}
	if refusal := addReusedOriginals(vm, restored.ReuseOriginals); refusal != nil {
		return refusal
	}
	if refusal := cmp.Or(tx.planImportsOfNewVM(vm, empty), tx.checkOriginals(vm, nil)); refusal != nil {
		return refusal
	}
	tx.storeVolumeCopyCounts(vm, edits, empty)

	if tx.isTemporaryRestore() {
		tx.addSessionItem(&logv1.SessionItem{Vm: vm.Name, Uid: vm.Uid})
	} else {
		tx.keepVolumes(vm)
	}
	tx.storeNewVM(vm)
	return nil
}

// revertToSavedVM changes a stopped VM, which keeps its uid, its host, its addresses and its history.
func (tx *tx) revertToSavedVM(restored *logv1.RestoredVM, saved *logv1.Generation) *logv1.Response {
	old := tx.VM(restored.Name)
	if old.GetUid() != restored.Uid {
		mark.Reach("restores: a VM is deleted or replaced while its backup is read")
		return refuse(logv1.ErrorCode_ERROR_CODE_CONFLICT, text.RestoreOutdated, restored.Name)
	}

	isLayer := func(disk *logv1.RestoredVolume) bool { return disk.Name == bootspec.WritableLayerDisk }
	if !tx.MayRestoreInto(old, saved.Spec, slices.ContainsFunc(restored.Disks, isLayer)) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RestoreOfOtherVM, old.Name)
	}

	if refusal := checkRestoreSparesImports(old, restored.Disks); refusal != nil {
		return refusal
	}

	// orphanAddedDisks would give up such a disk, and the guest would lose each later write at its next boot.
	if image := tx.diskThatBecomesScratch(old, saved.Spec); image != "" {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RestoreMakesScratch, old.Name, image)
	}

	// Without this check, the next spec would be refused, with a reason that does not name the restore.
	for _, disk := range restored.Disks {
		staged := tx.VolumeByUID(disk.StagedUid)
		if staged != nil && old.Placement != nil && staged.NodeId != old.Placement.NodeId {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RestoreOnOtherHost, staged.Node, old.Name, old.Placement.Node)
		}
	}

	// The restored disks inherit the kind of the present ones. The saved spec may then make them persistent.
	isEphemeral := tx.firstPersistentDisk(old) == nil
	saved = tx.withoutOutdatedReplace(saved, old)

	// The VM is stopped, so the next report of its host would delete it with the restored disks.
	if saved.Spec.DeleteAfterEnd && !old.Spec.DeleteAfterEnd {
		saved = withoutDeleteAfterEnd(saved)
	}

	tx.orphanAddedDisks(old, saved)
	if refusal := tx.restoreOwnDisks(old, saved, restored.Disks, isEphemeral); refusal != nil {
		return refusal
	}
	tx.settleReservations() // a writable layer is idle, so the space for the next spec does not include it

	hasOtherRunner := saved.Runner != nil && saved.Runner.StorePath != old.Runner.GetStorePath()
	resp := tx.replaceSpec(tx.VM(old.Name), saved, change{
		event:         vocab.EventVMRolledBack,
		otherRunner:   hasOtherRunner,
		restoresDisks: true,
		reuse:         restored.ReuseOriginals,
	})
	if resp.Error != nil {
		return resp
	}

	// A rollback to such a spec would put the restored writable layer over another image.
	isForeign := func(earlier *logv1.Generation) bool { return !vmspec.MayShareHistory(earlier.Spec, saved.Spec) }
	if history := tx.History(old.Name); slices.ContainsFunc(history, isForeign) {
		tx.setHistory(old.Name, slices.DeleteFunc(slices.Clone(history), isForeign))
	}
	return nil
}

// withoutDeleteAfterEnd returns a copy of a generation whose VM stays after its end.
func withoutDeleteAfterEnd(saved *logv1.Generation) *logv1.Generation {
	next := clone(saved)
	next.Spec.DeleteAfterEnd = false
	if next.WrittenSpec != nil {
		next.WrittenSpec.DeleteAfterEnd = false
	}
	return next
}

// MayRestoreInto reports whether a VM can get the effective spec of a backup, which may be that of an earlier VM with its
// name. hasLayer reports whether that backup has the disk with the writable layers.
func (s *State) MayRestoreInto(vm *logv1.VM, saved *blixardv1.VMSpec, hasLayer bool) bool {
	conflicts := func(earlier *logv1.Generation) bool {
		keepsForeignLayer := !hasLayer && !vmspec.MayShareHistory(earlier.Spec, saved)
		return keepsForeignLayer || !vmspec.MayRevert(earlier.Spec, saved)
	}

	// The earlier specs count too, because a rollback would give them the restored disks.
	return !conflicts(&logv1.Generation{Spec: vm.Spec}) && !slices.ContainsFunc(s.History(vm.Name), conflicts)
}

// orphanAddedDisks orphans the own disks that a VM has got after its backup.
func (tx *tx) orphanAddedDisks(old *logv1.VM, saved *logv1.Generation) {
	vm := clone(old)
	for _, disk := range tx.disksOf(old) {
		if !bootspec.HasOwnDisk(saved.Spec, disk.Disk) {
			vm.Volumes = slices.DeleteFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool { return hold.Uid == disk.Uid })
			tx.orphanVolume(disk)
		}
	}
	tx.putRecord(vmKey(vm.Name), vm)
}

// restoreOwnDisks turns staged volumes into the own disks of a VM, which need not be stored yet.
func (tx *tx) restoreOwnDisks(vm *logv1.VM, saved *logv1.Generation, disks []*logv1.RestoredVolume, isEphemeral bool) *logv1.Response {
	for _, restored := range disks {
		volume, refusal := tx.takeStaged(restored.StagedUid, vmspec.OwnVolumeName(vm, restored.Name))
		if refusal != nil {
			return refusal
		}

		fitsVolume := func(disk vmspec.OwnDisk) bool {
			return disk.Name == restored.Name && disk.Format == volume.Spec.Format && disk.SizeMiB <= volume.Spec.SizeMib
		}
		if !slices.ContainsFunc(vmspec.OwnDisks(saved.Spec), fitsVolume) {
			return &logv1.Response{Error: text.Invalid("vms.disks", text.RestoreMalformed)}
		}

		// A disk from a lost host is deleted once the guest has run with its successor. The backup may be older than that disk.
		for _, earlier := range tx.OwnVolumes(vm) {
			if isKeptAside(earlier) && earlier.Disk == restored.Name {
				tx.orphanVolume(earlier)
			}
		}

		volume.Owner = vm.Uid
		volume.Disk = restored.Name
		volume.Ephemeral = isEphemeral
		tx.putInPlace(volume)
	}
	return nil
}
