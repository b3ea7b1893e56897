package check

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// The rules of volumesChecker for the restore of VMs and volumes from backups (docs/spec/backup.md):
//   - After the entry, each restored name has its staged volume, and that volume has received its data.
//   - A guest then finds those data, and no longer the replaced ones.
//   - The replaced volumes have no record. They are not marked as deleted, so their hosts must keep the files.
//   - Only the staged and the temporary volumes of a session are deleted at its end.
//   - A restore takes over a volume of an earlier one only for the same target and the same content.

// RestoresData is the promise of these rules.
const RestoresData = "a restore puts the data of its backup in place"

// followRestores runs before the other rules for an entry.
func (ck *volumesChecker) followRestores(w *env, latest *newest.State, accepted *logv1.Command) {
	for _, change := range latest.ChangedVolumes {
		volume := change.New
		if accepted.GetStageVolumes() != nil && change.Old == nil && volume.IsStaged() {
			ck.sessionOf[volume.Uid] = accepted.Session
		}
		if session := w.before.Session(ck.sessionOf[volume.GetUid()]); volume.IsDeleting() && mayEnd(session, latest, accepted) {
			ck.deleted[volume.Uid] = true
		}
	}

	op := accepted.GetRestoreBackup()
	for _, restored := range op.GetVolumes() {
		w.CountEvent("VolumeFromBackup")
		ck.onRestored(w, op, restored.Name, restored.StagedUid)
	}
	for _, restored := range op.GetVms() {
		w.CountEvent("VMFromBackup")
		vm := latest.VMs[restored.Name]
		for _, disk := range restored.Disks {
			ck.onRestored(w, op, vm.GetName()+"."+disk.Name+"."+vm.GetUid(), disk.StagedUid)
		}
	}
}

// followReuse checks the volumes that a session has taken over from another one.
func (ck *volumesChecker) followReuse(w *env, e world.EntryApplied) {
	accepted := w.access.acceptedCommand(e.Changes)
	op := accepted.GetStageVolumes()
	if op == nil {
		return
	}

	var items []*logv1.SessionItem
	for _, change := range e.Changes {
		if session, _ := change.Record.(*logv1.Session); session.GetId() == accepted.Session {
			items = session.Items
		}
	}
	for i, item := range items[len(items)-len(op.Volumes):] {
		earlier, isReused := ck.stagedWith[item.Uid]
		hasSize := w.Newest.Volumes[item.Volume].GetSpec().GetSizeMib() == op.Volumes[i].SizeMib
		fits := earlier != nil && logv1.Equal(earlier, op.Volumes[i].Key) && hasSize
		if isReused && !fits {
			w.FailRun(RestoresData, "index %d: %s was staged for {%v}, and is reused for {%v}", w.Newest.Index, item.Uid, earlier, op.Volumes[i].Key)
		}
		ck.stagedWith[item.Uid] = op.Volumes[i].Key
		ck.sessionOf[item.Uid] = accepted.Session
	}
}

// mayEnd reports whether a session, which may be nil, has ended, has expired, or is ended by a request.
func mayEnd(session *logv1.Session, latest *newest.State, accepted *logv1.Command) bool {
	if session == nil {
		return false
	}
	isRequested := accepted.GetSessionOp().GetId() == session.Id && accepted.GetSessionOp().End
	return session.Ended || session.Deadline < latest.Meta.LoggedTime || isRequested
}

// onRestored checks the volume that a restore has given a name.
func (ck *volumesChecker) onRestored(w *env, op *logv1.RestoreBackupOp, name, stagedUID string) {
	w.checks["volumes"]++
	volume := w.Newest.Volumes[name]
	upload, hasArrived := ck.newest[stagedUID]
	if volume.GetUid() != stagedUID || volume.IsStaged() || !hasArrived {
		w.FailRun(RestoresData, "index %d: %s is %v, want %s, whose data have arrived: %t", w.Newest.Index, name, volume, stagedUID, hasArrived)
		return
	}

	key := diskKey(volume.Uid, volume.Owner, volume.Disk)
	ck.newest[key] = upload
	delete(ck.replaced, key) // a start with older data does not supersede the disks on lost hosts
	if !op.Temporary {
		delete(ck.sessionOf, stagedUID)
	}

	if old := w.before.Volume(name); old != nil {
		ck.gaveUp[old.Uid] = true
		ck.recordUnwanted(old)
	}
}

// restoreOf returns what a request restores under the name of a VM, or nil.
func restoreOf(cmd *logv1.Command, vm string) *logv1.RestoredVM {
	vms := cmd.GetRestoreBackup().GetVms()
	if i := slices.IndexFunc(vms, func(restored *logv1.RestoredVM) bool { return restored.Name == vm }); i >= 0 {
		return vms[i]
	}
	return nil
}

// restoresVolume reports whether a request puts the staged volume with a uid in place.
func restoresVolume(cmd *logv1.Command, uid string) bool {
	op := cmd.GetRestoreBackup()
	hasUID := func(restored *logv1.RestoredVolume) bool { return restored.StagedUid == uid }
	hasDisk := func(vm *logv1.RestoredVM) bool { return slices.ContainsFunc(vm.Disks, hasUID) }
	return slices.ContainsFunc(op.GetVolumes(), hasUID) || slices.ContainsFunc(op.GetVms(), hasDisk)
}

// isAddedAfterBackup reports whether a request restores a VM to a spec without one of its disks.
func isAddedAfterBackup(cmd *logv1.Command, vm, disk string) bool {
	restored := restoreOf(cmd, vm)
	return restored != nil && !bootspec.HasOwnDisk(restored.Generation.Spec, disk)
}
