package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// This file keeps the records of volumes during a move. The head of migrate.go describes the protocol.
// The record of a volume with one copy names its host, and lists the files on other hosts:
//
//	                    source             target
//	started             the volume         arriving copy
//	switched            old copy           the volume
//	target confirmed    copy to remove     the volume
//	or aborted          the volume         copy to remove
//
// Both hosts reserve the space until the copy is reported as gone. The host in the record always has
// the complete data. A copy is removed only by a removal request with the id of the migration that brought
// it. Unlike instances, copies survive a fence, and are dropped when their host is permanently lost.

// awaitsCleanup reports whether a move has left a file of a plain disk on the host of a VM's standby placement. The move
// ends only without such files, so that the VM can then move back, and a drained host can be removed.
func (s *State) awaitsCleanup(vm *logv1.VM) bool {
	if vm.Placement == nil { // the VM may need that host, or is about to be dropped
		return false
	}
	return slices.ContainsFunc(s.disksOf(vm), func(v *logv1.ClusterVolume) bool {
		return isPlainDisk(v) && copies.On(v, vm.Migration.Other.NodeId) != nil
	})
}

// whyVolumesStay returns why a VM's volumes can't move to any host, and the remedy. why is "" if they can.
func (s *State) whyVolumesStay(vm *logv1.VM) (why, advice string) {
	for _, hold := range vm.Volumes {
		if hold.Leaving {
			return text.MayUseVolume.With(hold.Volume), text.RestartFirst.With(vm.Name)
		}
	}
	if missing := s.MissingDisks(vm); len(missing) > 0 {
		return text.DiskNotReady.With(missing[0].Disk), record.MissingDisksAdvice(vm, missing)
	}

	for _, hold := range vm.Volumes {
		if why, advice := s.whyHeldVolumeStays(vm, hold); why != "" {
			return why, advice
		}
	}
	return "", ""
}

// whyHeldVolumeStays is whyVolumesStay for one volume.
func (s *State) whyHeldVolumeStays(vm *logv1.VM, hold *logv1.VolumeHold) (why, advice string) {
	volume := s.Volume(hold.Volume)
	if volume == nil {
		return text.VolumeGone.With(hold.Volume), ""
	}
	if keeper := s.keeperOf(volume, vm); keeper != nil {
		return text.VolumeShared.With(record.DescribeVolumeUser(keeper, volume.Uid), volume.Name), releaseAdvice(keeper, volume)
	}

	// The complete file must be on the VM's host.
	switch {
	case volume.IsDeleting():
		return text.ItsVolumeDeleting.With(volume.Name), ""
	case volume.Owner != "" && !volume.IsCreated():
		return text.DiskNotReady.With(volume.Disk), text.RestartFirst.With(vm.Name)
	case volume.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY:
		return text.ItsVolumeNotReady.With(volume.Name, volume.Status.GetMessage()), text.SeeVolume.With(volume.Name)
	case volume.NodeId != vm.Placement.NodeId, record.IsVolumeMigrating(volume):
		return text.ItsVolumeMoving.With(volume.Name), text.WaitUntilEnded.With()
	}

	// A single file is sent to a copy with the size of the spec.
	if volume.Replication == nil {
		if volume.Status.SizeMib != volume.Spec.SizeMib {
			return text.ItsVolumeGrowing.With(volume.Name), text.RestartFirst.With(vm.Name)
		}
		return "", ""
	}

	// A replicated volume moves by a further mirror.
	if volume.Spec.SizeMib > vmspec.MaxReplicatedMiB {
		return text.TooLargeToMirror.With(volume.Name), text.StopOnce.With(vm.Name)
	}
	isBeingWritten := !hold.ReadOnly && !isDown(vm)
	if isBeingWritten && len(volume.Replication.SessionKey) == 0 {
		return text.RunsOlderSpec.With(), text.RestartFirst.With(vm.Name)
	}
	return "", ""
}

// keeperOf returns another VM that needs a volume of vm to stay on its host, or nil.
func (s *State) keeperOf(v *logv1.ClusterVolume, vm *logv1.VM) *logv1.VM {
	for other := range s.VolumeUses(v.Uid) {
		if other.Uid == vm.Uid {
			continue
		}

		isInUse := !other.Deallocated || other.Restore != nil || record.IsMigrating(other)
		if isInUse {
			return other
		}

		// A stopped VM follows a replicated volume as after a failover. A single copy must stay with the rest of that VM.
		if v.Replication == nil && s.staysBehind(other, vm) {
			return other
		}
	}
	return nil
}

// staysBehind reports whether the VM stopped has a host, or has data that the VM moving would not take along.
func (s *State) staysBehind(stopped, moving *logv1.VM) bool {
	if stopped.Placement != nil || stopped.ShareNodeId != 0 {
		return true
	}

	moved := s.HeldVolumes(moving)
	isLeftBehind := func(v *logv1.ClusterVolume) bool { return v.NodeId != 0 && !slices.Contains(moved, v) }
	return slices.ContainsFunc(s.HeldVolumes(stopped), isLeftBehind)
}

// releaseAdvice returns how a VM that holds a volume releases it.
func releaseAdvice(holder *logv1.VM, v *logv1.ClusterVolume) string {
	isInSpec := slices.ContainsFunc(holder.Spec.Volumes, func(m *blixardv1.VolumeMount) bool { return m.Volume == v.Name })
	isBusy := holder.Deleting || holder.Restore != nil || record.IsMigrating(holder)
	if isBusy || !isInSpec {
		return text.WaitForVolume.With(holder.Name)
	}
	return text.DetachFirst.With(holder.Name, v.Name)
}

// volumesSize returns the space that another host would reserve for the volumes in a VM's spec.
func (s *State) volumesSize(vm *logv1.VM) (mib uint64) {
	for _, v := range s.HeldVolumes(vm) {
		mib += record.FullMiB(v)
	}
	return mib
}

// whyCopyConflicts returns a reason if a host already has a copy or an orphan of one of the VM's
// volumes, or "".
func (s *State) whyCopyConflicts(vm *logv1.VM, n *logv1.Node) string {
	for _, volume := range s.HeldVolumes(vm) {
		if c := copies.On(volume, n.Id); c != nil && c.GetMirror() == nil {
			return text.HasOldCopy.With(volume.Name)
		}

		isOfVolume := func(orphan *logv1.VolumeReport) bool { return orphan.Uid == volume.GetUid() }
		if slices.ContainsFunc(n.GetHost().GetOrphanVolumes(), isOfVolume) {
			return text.HasOrphanedVolume.With(volume.Name, volume.GetUid())
		}
	}
	return ""
}

// whyReaderBlocksCopy returns a reason if a move to a host needs a new mirror of a volume that the running VM reads, or "".
func (s *State) whyReaderBlocksCopy(vm *logv1.VM, target *logv1.Node) string {
	if isDown(vm) {
		return ""
	}

	for _, hold := range vm.Volumes {
		volume := s.Volume(hold.Volume)
		readsReplicated := hold.ReadOnly && volume.GetReplication() != nil
		if readsReplicated && !copies.On(volume, target.Id).GetMirror().IsInSync() {
			return text.NoCopyBesideReader.With(volume.Name, vm.Name)
		}
	}
	return ""
}

// sendVolumes adds an arriving copy on target to each of the VM's volumes. The space is reserved in
// target, which the caller stores.
func (tx *tx) sendVolumes(vm *logv1.VM, target *logv1.Node) {
	for _, volume := range tx.HeldVolumes(vm) {
		if volume.Replication != nil { // repairCopies adds a mirror
			continue
		}

		volume = clone(volume)
		volume.Copies = append(volume.Copies, &logv1.VolumeCopy{
			NodeId:  target.Id,
			CopyId:  tx.index, // the id of the migration
			State:   &logv1.VolumeCopy_Arriving{Arriving: &logv1.ArrivingCopy{}},
			SizeMib: volume.Spec.SizeMib,
		})
		tx.raiseEpoch(volume)
		record.ReserveDisk(target, int64(record.FullMiB(volume)))
		tx.putRecord(volumeKey(volume.Name), volume)
	}
}

// updateMigratingVolumes lets f modify each volume of the VM's migration and its arriving copy, and
// stores the volume with a new epoch.
func (tx *tx) updateMigratingVolumes(vm *logv1.VM, f func(*logv1.ClusterVolume, *logv1.VolumeCopy)) {
	arrivesWithVM := func(c *logv1.VolumeCopy) bool { return c.IsArriving() && c.CopyId == vm.Migration.Id }

	for _, hold := range vm.Volumes {
		volume := clone(tx.VolumeByUID(hold.Uid))
		i := slices.IndexFunc(volume.GetCopies(), arrivesWithVM)
		if i < 0 {
			continue
		}

		f(volume, volume.Copies[i])
		tx.raiseEpoch(volume)
		tx.putRecord(volumeKey(volume.Name), volume)
	}
}

// abandonVolumes requests the removal of the arriving copies of an aborted migration.
func (tx *tx) abandonVolumes(vm *logv1.VM) {
	tx.updateMigratingVolumes(vm, func(volume *logv1.ClusterVolume, c *logv1.VolumeCopy) {
		// Suppose that the source dies just after the target has received the last byte. The copy is then all that is left.
		deletion := tx.newDeletion(volume, logv1.DeletionCause_DELETION_CAUSE_NEVER_RAN)
		deletion.Disposable = deletion.Disposable || tx.nodeResponds(volume.NodeId)
		deletion.Outdated = true
		c.SetRemoving(deletion)
	})
}

// switchVolumes makes the target the host of the VM's volumes, and turns the source's data into
// old copies. Both hosts keep their reservations.
func (tx *tx) switchVolumes(vm *logv1.VM, to *logv1.Node) {
	tx.updateMigratingVolumes(vm, func(volume *logv1.ClusterVolume, other *logv1.VolumeCopy) {
		// The volume and its arriving copy exchange their hosts and ids.
		from := volume.Node
		volume.NodeId, other.NodeId = other.NodeId, volume.NodeId
		volume.CopyId, other.CopyId = other.CopyId, volume.CopyId
		volume.Node = to.Name
		volume.Status.Message = text.VolumeArriving.With(from, to.Name)

		other.State = &logv1.VolumeCopy_Old{Old: &logv1.OldCopy{}}

		// Only the target has reserved space for an idle writable layer, and settleReservations releases that.
		if volume.Idle {
			volume.Idle = false
			other.SizeMib = 0
		}

		if volume.Owner == "" {
			tx.addEvent(vocab.EventVolumeMoved, "", to.Name, text.VolumeMoved.With(volume.Name, from, vm.Name))
		}
	})
}

// followTarget continues the migration of a VM once its target has all data, and aborts it if the target loses some.
// vm must be a copy.
func (tx *tx) followTarget(vm *logv1.VM) {
	view := tx.copyView()
	target := vm.Migration.Other
	if !tx.hasSharesOn(vm, target.NodeId) {
		tx.abortMigration(vm, text.TargetLacksShare.With(target.Node))
		tx.putRecord(vmKey(vm.Name), vm)
		return
	}

	// The mirrors on the target catch up in PREPARING. Later the guest may resume there, so they must stay in sync.
	isPreparing := vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_PREPARING
	isInSync := view.HasCopiesOn(vm, target.NodeId)
	hasFallenBehind := !isInSync && !isPreparing
	lacksMirror := slices.ContainsFunc(view.VolumesOf(vm), func(volume *logv1.ClusterVolume) bool {
		return copies.On(volume, target.NodeId).GetMirror() == nil
	})
	hasSourceFailed := view.MustLeave(vm) || tx.mustAbandon(vm)
	if hasSourceFailed || lacksMirror || hasFallenBehind {
		mark.ReachIf(hasFallenBehind, "migrations: a copy on the target falls behind during the transfer")
		mark.ReachIf(hasSourceFailed, "migrations: the disk of the source fails")
		tx.abortMigration(vm, text.CopyOnTargetLost.With(target.Node))
		tx.putRecord(vmKey(vm.Name), vm)
		return
	}

	isTargetReady := isInSync && vm.Migration.Listening
	if isPreparing && isTargetReady {
		vm.Migration = clone(vm.Migration)
		vm.Migration.State = logv1.MigrationState_MIGRATION_STATE_SENDING
		vm.Migration.Message = text.TargetWaits.With(target.Node)
		tx.putRecord(vmKey(vm.Name), vm)
	}
}
