package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// This file stages the volumes that receive the data of a backup, and puts them in place. restore.go describes the protocol.

// stageVolumes creates the volumes that receive the data of a backup.
func (tx *tx) stageVolumes(op *logv1.StageVolumesOp) *logv1.Response {
	if tx.cmd.Session == 0 { // nothing would delete the volumes after a failure
		return &logv1.Response{Error: text.Invalid("session", text.RestoreNeedsSession)}
	}

	var volumes []*logv1.ClusterVolume
	var totalMiB uint64
	for i, wanted := range op.GetVolumes() {
		spec := &logv1.VolumeSpec{SizeMib: wanted.SizeMib, Format: wanted.Format}
		if err := validateStagedSpec(spec); err != nil {
			return &logv1.Response{Error: err}
		}

		isUsable := func(kept *logv1.ClusterVolume) bool { return kept.Node == op.Host && !slices.Contains(volumes, kept) }
		kept := tx.KeptVolumesFor(wanted)
		if position := slices.IndexFunc(kept, isUsable); position >= 0 {
			volumes = append(volumes, kept[position])
			continue
		}

		// The name has the form that is reserved for own disks, so no spec can mount it.
		name := fmt.Sprintf("restore.%d.%s", i, tx.uidOfEntry())
		volume := tx.newVolume(name, fmt.Sprintf("%s.restored-%d", tx.uidOfEntry(), i), spec)
		volume.Role = logv1.VolumeRole_VOLUME_ROLE_STAGED
		volume.SetWritten()
		if !wanted.Sparse {
			volume.OvercommitMilli = 0
		}
		volumes = append(volumes, volume)
		totalMiB += record.VolumeMiB(volume)
	}

	node, refusal := tx.hostForStaged(op, totalMiB)
	if refusal != nil {
		return refusal
	}

	node = copyNode(node)
	for i, volume := range volumes {
		if volume.IsCreated() {
			tx.takeKept(volume.Uid)
		} else {
			tx.bindVolume(volume, node)
			tx.putRecord(volumeKey(volume.Name), volume)
		}
		tx.addSessionItem(&logv1.SessionItem{Volume: volume.Name, Uid: volume.Uid, RestoreKey: op.Volumes[i].Key})
	}
	tx.putRecord(nodeKey(node.Id), node)

	tx.dropSuperseded(op)
	return sessionResponse(tx.Session(tx.cmd.Session))
}

// validateStagedSpec accepts the spec of a named volume, and that of a directory, whose size may be 0.
func validateStagedSpec(spec *logv1.VolumeSpec) *logv1.Error {
	if spec.Format == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY {
		spec = &logv1.VolumeSpec{SizeMib: max(spec.SizeMib, 1)}
	}
	return vmspec.ValidateVolume(placeholderName, spec)
}

// hostForStaged returns the host for staged volumes that reserve mib together, or a refusal.
func (s *State) hostForStaged(op *logv1.StageVolumesOp, mib uint64) (*logv1.Node, *logv1.Response) {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION

	if op.GetHost() != "" {
		if node := s.NodeByName(op.Host); node.GetHost().GetFacts() != nil && isUnresponsive(node) {
			return nil, refuse(code, text.RestoreHostSilent, node.Name)
		}
		return s.namedHostForVolumes(op.Host, mib)
	}

	beside := op.GetBeside()
	if beside != nil {
		if err := vmspec.ValidateVM(placeholderName, beside); err != nil {
			return nil, &logv1.Response{Error: err}
		}
	}
	node := s.hostForVolumes(mib, beside)
	if node == nil {
		return nil, refuse(code, text.NoRoomForRestore, mib)
	}
	return node, nil
}

// restoreBackup applies all parts of an operation, or none. A part can be refused because of an earlier one, and a tx
// has no rollback. So all parts are first tried in a copy of the state.
func (tx *tx) restoreBackup(op *logv1.RestoreBackupOp) *logv1.Response {
	if refusal := tx.checkRestoreBackup(op); refusal != nil {
		return refusal
	}
	if refusal := tx.forkedTx(tx.index, tx.cmd).restoreParts(op); refusal != nil {
		return refusal
	}
	return tx.restoreParts(op)
}

// checkRestoreBackup refuses an operation that is malformed, or that would change a VM whose guest may run.
func (tx *tx) checkRestoreBackup(op *logv1.RestoreBackupOp) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if tx.cmd.Session == 0 {
		return &logv1.Response{Error: text.Invalid("session", text.RestoreNeedsSession)}
	}

	newVMs := 0
	for _, restored := range op.GetVms() {
		if restored.Uid == "" {
			newVMs++
		}
	}
	replacesVolume := slices.ContainsFunc(op.GetVolumes(), func(v *logv1.RestoredVolume) bool { return v.ReplacesUid != "" })
	replacesAny := replacesVolume || newVMs < len(op.GetVms())
	if newVMs > 1 || (op.GetTemporary() && replacesAny) {
		return &logv1.Response{Error: text.Invalid("vms", text.RestoreMalformed)}
	}

	for _, vm := range tx.VMsAffectedBy(op) {
		if _, refusal := tx.updatableVM(vm.Name); refusal != nil {
			return refusal
		}
		if record.HasOpenMigration(vm) || isBeingRemoved(vm) {
			mark.Reach("restores: a backup is restored into a VM that is moving")
			return refuse(code, text.RestoreWhileMoving, vm.Name)
		}

		// A guest that still runs would write to an orphaned disk.
		if !vm.Deallocated {
			mark.Reach("restores: a backup is restored under a guest that may run")
			return refuse(code, text.RestoreWhileRunning, vm.Name)
		}
	}
	return nil
}

// VMsAffectedBy returns the existing VMs that must be stopped for an operation: those that it restores, and then
// those that hold a volume which it replaces.
func (s *State) VMsAffectedBy(op *logv1.RestoreBackupOp) (list []*logv1.VM) {
	add := func(vm *logv1.VM) {
		if vm != nil && !slices.Contains(list, vm) {
			list = append(list, vm)
		}
	}

	for _, restored := range op.GetVms() {
		add(s.VMByUID(restored.Uid))
	}
	for _, restored := range op.GetVolumes() {
		for vm := range s.VolumeUses(restored.ReplacesUid) {
			add(vm)
		}
	}
	return list
}

// AssumeReadyFor changes a Fork as if hosts had received the staged volumes of a session, and had stopped the VMs that
// an operation affects. A server can then try the operation before it reads any data or stops any VM.
func (s *State) AssumeReadyFor(op *logv1.RestoreBackupOp, session uint64) {
	s.meta = logv1.Shallow(s.meta)
	tx := &tx{State: s, index: s.meta.Applied, cmd: &logv1.Command{}}

	for _, item := range s.Session(session).GetItems() {
		if volume := s.VolumeByUID(item.Uid); volume.IsStaged() {
			volume = clone(volume)
			volume.Status = &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY, SizeMib: volume.Spec.SizeMib}
			volume.SetCreated()
			tx.putRecord(volumeKey(volume.Name), volume)
		}
	}

	for _, vm := range s.VMsAffectedBy(op) {
		tx.assumeStopped(vm)
	}
	tx.settleReservations()
}

// AssumeDisplaced changes a Fork as if hosts had confirmed the stop of some VMs, and the deletion of others.
func (s *State) AssumeDisplaced(stopped, deleted []*logv1.VM) {
	s.meta = logv1.Shallow(s.meta)
	tx := &tx{State: s, index: s.meta.Applied, cmd: &logv1.Command{}}

	for _, vm := range slices.Concat(stopped, deleted) {
		tx.assumeStopped(vm)
	}
	for _, old := range deleted {
		tx.deleteVM(&logv1.DeleteVMOp{Name: old.Name})
		if vm := s.VM(old.Name); vm.GetPlacement() != nil {
			node := copyNode(s.Node(vm.Placement.NodeId))
			tx.releasePlacement(vm, node, text.WasDeleted.With())
			tx.putRecord(nodeKey(node.Id), node)
		}
	}
	tx.settleReservations()
}

func (tx *tx) assumeStopped(vm *logv1.VM) {
	vm = copyVM(vm)
	vm.Run = false
	if vm.Placement != nil {
		node := copyNode(tx.Node(vm.Placement.NodeId))
		deallocateIfStaysDown(vm, node)
		tx.putRecord(nodeKey(node.Id), node)
	}
	vm.Deallocated = true
	tx.putRecord(vmKey(vm.Name), vm)
}

// restoreParts restores the volumes and then the VMs. After a refusal, the state is partly changed.
func (tx *tx) restoreParts(op *logv1.RestoreBackupOp) *logv1.Response {
	for _, restored := range op.GetVolumes() {
		if refusal := tx.restoreNamedVolume(restored); refusal != nil {
			return refusal
		}
	}
	for _, restored := range op.GetVms() {
		if refusal := tx.restoreSavedVM(restored); refusal != nil {
			return refusal
		}
	}

	// The hosts are compared last, because a VM may get several volumes, and a spec that no longer mounts another one.
	for _, restored := range restoredVolumesOf(op) {
		if refusal := tx.checkBesideHolders(tx.VolumeByUID(restored.StagedUid)); refusal != nil {
			return refusal
		}
	}
	return nil
}

// restoredVolumesOf returns the named volumes and the own disks of an operation.
func restoredVolumesOf(op *logv1.RestoreBackupOp) []*logv1.RestoredVolume {
	all := slices.Clone(op.GetVolumes())
	for _, vm := range op.GetVms() {
		all = append(all, vm.Disks...)
	}
	return all
}

// restoreNamedVolume gives a staged volume its name, and orphans the volume that has had the name.
func (tx *tx) restoreNamedVolume(restored *logv1.RestoredVolume) *logv1.Response {
	old := tx.Volume(restored.Name)
	switch {
	case old.IsDeleting():
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeStillDeleting, old.Name, old.Status.GetMessage())
	case old != nil && restored.ReplacesUid == "":
		return refuse(logv1.ErrorCode_ERROR_CODE_ALREADY_EXISTS, text.VolumeExists, old.Name)
	case old.GetUid() != restored.ReplacesUid:
		mark.Reach("restores: a volume has changed since the user agreed to replace it")
		return refuse(logv1.ErrorCode_ERROR_CODE_CONFLICT, text.RestoreOutdated, restored.Name)
	}

	volume, refusal := tx.takeStaged(restored.StagedUid, restored.Name)
	if refusal != nil {
		return refusal
	}
	volume.Spec.Backup = restored.Spec.GetBackup()
	volume.ChangeRevision = tx.index
	volume.Tags, refusal = tx.restoredTags(nil, restored.Tags)
	if refusal != nil {
		return refusal
	}
	volume.Project, refusal = joinProject(volume.Name, old.GetProject(), restored.Project)
	if refusal != nil {
		return refusal
	}

	edit := tx.copyView().Edit(volume)
	edit.SetWanted(restored.Spec.GetCopyCount())
	if err := vmspec.ValidateVolume(volume.Name, edit.Volume.Spec); err != nil {
		return &logv1.Response{Error: err}
	}

	tx.putInPlace(edit.Volume)
	tx.addEvent(vocab.EventDataRestored, "", volume.Node, text.VolumeNamed.With(volume.Name))
	return nil
}

// takeStaged deletes the record of a populated volume of the entry's session, and returns a copy with another name. The
// caller completes the copy, and passes it to putInPlace.
func (tx *tx) takeStaged(uid, name string) (*logv1.ClusterVolume, *logv1.Response) {
	session := clone(tx.Session(tx.cmd.Session))
	position := slices.IndexFunc(session.Items, func(item *logv1.SessionItem) bool { return item.Uid == uid })

	// Without these checks, an empty disk could take the place of data.
	staged := tx.VolumeByUID(uid)
	if position < 0 || !isPopulated(staged) {
		mark.ReachIf(staged.IsStaged() && !isPopulated(staged), "restores: a staged volume lacks its data")
		return nil, refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RestoreLacksData, name)
	}

	if tx.isTemporaryRestore() {
		session.Items[position].Volume = name
	} else {
		session.Items = slices.Delete(session.Items, position, position+1)
	}
	tx.putRecord(sessionKey(session.Id), session)
	tx.deleteVolumeRecord(staged)

	volume := clone(staged)
	volume.Name = name
	volume.Role = logv1.VolumeRole_VOLUME_ROLE_UNSPECIFIED
	tx.raiseEpoch(volume)
	return volume, nil
}

func (tx *tx) isTemporaryRestore() bool { return tx.cmd.GetRestoreBackup().GetTemporary() }

// putInPlace stores a result of takeStaged. The volume that has had its name is orphaned, and its VMs hold the new one.
func (tx *tx) putInPlace(volume *logv1.ClusterVolume) {
	var holders []*logv1.VM
	if old := tx.Volume(volume.Name); old != nil {
		holders = tx.holdersOf(old)
		tx.orphanVolume(old)
		tx.releaseOrphanedSpace()
	}
	tx.putRecord(volumeKey(volume.Name), volume)

	for _, holder := range holders {
		vm := clone(holder)
		record.RenewHold(vm, volume)
		tx.storeWithRestoredData(vm)
	}

	// The new uid has no backup yet.
	if !tx.isTemporaryRestore() {
		tx.requestBackup(volume.Uid)
	}
}

// storeWithRestoredData stores a copy of a stopped VM that has other volumes now.
func (tx *tx) storeWithRestoredData(vm *logv1.VM) {
	if vm.Placement == nil {
		vm.AwaitsRestoredDisks = true
		tx.putRecord(vmKey(vm.Name), vm)
		return
	}

	// If the VM has never run here and fails to start, its disks would otherwise be deleted as unwritten.
	vm.Placement.HasDisks = true
	tx.putRecord(vmKey(vm.Name), vm)
}

// checkBesideHolders refuses a restored volume that one of its VMs could not use, because the VM or another of its
// volumes is on another host. A volume that the same operation has replaced again is nil.
func (s *State) checkBesideHolders(volume *logv1.ClusterVolume) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	if volume == nil {
		return &logv1.Response{Error: text.Invalid("volumes", text.RestoreMalformed)}
	}

	for vm := range s.VolumeUses(volume.Uid) {
		if vm.Placement != nil && vm.Placement.NodeId != volume.NodeId {
			return refuse(code, text.RestoreOnOtherHost, volume.Node, vm.Name, vm.Placement.Node)
		}
		for _, other := range s.HeldVolumes(vm) {
			if TiesToHost(other) && other.NodeId != volume.NodeId {
				return refuse(code, text.RestoreOnOtherHost, volume.Node, vm.Name, other.Node)
			}
		}
	}
	return nil
}

// TiesToHost reports whether the VMs of a volume, which may be nil, can run only on its present host.
func TiesToHost(volume *logv1.ClusterVolume) bool {
	return volume.GetNodeId() != 0 && volume.Replication == nil && !isLost(volume)
}

// restoredTags returns the tags that replace old, or a refusal. Both arguments may be nil.
func (tx *tx) restoredTags(old, saved *logv1.Tags) (*logv1.Tags, *logv1.Response) {
	if err := vmspec.ValidateLabels("labels", saved.GetLabels()); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	if err := vmspec.ValidateAnnotations("annotations", saved.GetAnnotations()); err != nil {
		return nil, &logv1.Response{Error: err}
	}

	all := []string{"*"}
	change := &logv1.TagChange{RemoveLabels: all, RemoveAnnotations: all, Labels: saved.GetLabels(), Annotations: saved.GetAnnotations()}
	return record.ApplyTags(old, change, tx.index), nil
}
