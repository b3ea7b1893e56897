package cluster

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// A volume moves with its VM, live or offline, unless another VM keeps it. The volume's record
// names its host, and lists the copies on other hosts:
//
//	                    source             target
//	started             the volume         arriving copy
//	switched            old copy           the volume
//	target confirmed    copy to remove     the volume
//	or aborted          the volume         copy to remove
//
// Both hosts reserve the space until the copy is reported as gone. The host in the record always has
// the complete data. A copy is removed only by an order with the id of the migration that brought
// it. Unlike instances, copies survive a fence, and are dropped when their host is permanently lost.

// CopiesOn calls f for every volume copy on a host, until f returns false. f must not modify its
// arguments.
func (s *State) CopiesOn(node uint64, f func(*logv1.ClusterVolume, *logv1.VolumeCopy) bool) {
	prefix := sortKey(node)
	s.idx.VolumeCopies.Ascend(prefix, func(k, name string) bool {
		v := s.Volume(name)
		return strings.HasPrefix(k, prefix) && f(v, copies.On(v, node))
	})
}

func (s *State) copiesOf(node uint64) (list []*logv1.ClusterVolume) {
	s.CopiesOn(node, func(v *logv1.ClusterVolume, _ *logv1.VolumeCopy) bool {
		list = append(list, v)
		return true
	})
	return list
}

func (s *State) copyOrder(v *logv1.ClusterVolume, c *logv1.VolumeCopy) *logv1.VolumeOrder {
	return &logv1.VolumeOrder{
		Uid: v.Uid, Name: v.Name, Format: v.Spec.Format, SizeMib: copies.OrderedMiB(v, c), Remove: c.Removing, Copy: c.Copy, Arriving: c.Arriving,
		Made: c.Mirror.GetMade(), OvercommitMilli: v.OvercommitMilli, Replication: s.replicationOrder(v, c.NodeId),
		Owner: v.Owner, Disk: v.Disk,
	}
}

// changeCopies calls f for each copy of v. f reports whether it changed the copy, which then gets a
// new order revision. The result is true if any copy changed.
func (tx *tx) changeCopies(v *logv1.ClusterVolume, f func(c *logv1.VolumeCopy) bool) (some bool) {
	for _, c := range v.Copies {
		if f(c) {
			c.OrderRevision = tx.index
			some = true
		}
	}
	return some
}

// removeCopies marks all copies of v for removal.
func (tx *tx) removeCopies(v *logv1.ClusterVolume) {
	tx.changeCopies(v, func(c *logv1.VolumeCopy) bool {
		was := c.Removing
		c.Removing = true
		c.Mirror = nil
		return !was
	})
}

// dropCopy deletes the record of a volume's copy on node id. A deleted volume disappears with its
// last copy. If host is not nil, its allocation is reduced and the caller stores it.
func (tx *tx) dropCopy(v *logv1.ClusterVolume, host *logv1.Node, id uint64) {
	v = clone(v)
	if host != nil {
		record.ReserveDisk(host, -int64(record.CopyMiB(v, copies.On(v, id).SizeMib)))
	}
	v.Copies = slices.DeleteFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return c.NodeId == id })
	tx.resumeCleanup(v, id, host)

	if v.Deleting && v.NodeId == 0 && len(v.Copies) == 0 {
		tx.forgetVolume(v)
		return
	}
	if v.Deleting && v.NodeId == 0 {
		v.Status.Message = text.CopiesToDelete.With(tx.Node(v.Copies[0].NodeId).GetName())
	}
	tx.putRecord(volumeKey(v.Name), v)
}

// copyGone reports whether r shows that a copy marked for removal no longer exists. An arriving copy
// that became a full volume counts as gone, and remains as an orphan. This case arises after a
// restore from a backup made during the migration.
func copyGone(c *logv1.VolumeCopy, r *logv1.VolumeReport) bool {
	if !c.Removing {
		return false
	}

	becameVolume := c.Arriving && !r.Arriving
	return r.Absent || r.Copy != c.Copy || becameVolume
}

// confirmsArrival reports whether r confirms a migrated volume on its new host, while an old
// copy waits for that.
func confirmsArrival(v *logv1.ClusterVolume, r *logv1.VolumeReport) bool {
	isComplete := !r.Absent && !r.Arriving && r.Fault != logv1.FileFault_FILE_FAULT_SHRUNK
	return isComplete && r.Copy == v.Copy && slices.ContainsFunc(v.Copies, isOldCopy)
}

func isOldCopy(c *logv1.VolumeCopy) bool { return !c.Arriving && !c.Removing && c.Mirror == nil }

// recordArrival marks the old copies of v for removal, if r shows that the move is complete.
func (tx *tx) recordArrival(v *logv1.ClusterVolume, r *logv1.VolumeReport) {
	if !confirmsArrival(v, r) {
		return
	}
	tx.changeCopies(v, func(c *logv1.VolumeCopy) bool {
		isOld := isOldCopy(c)
		c.Removing = c.Removing || isOld
		return isOld
	})
}

// orphanOldCopies drops the old copies of a volume that may never be confirmed on its new host. For own, see notifyHost.
func (tx *tx) orphanOldCopies(old *logv1.ClusterVolume, own *logv1.Node) {
	v := clone(old)
	v.Copies = slices.DeleteFunc(v.Copies, isOldCopy)
	tx.putRecord(volumeKey(v.Name), v)

	for _, c := range old.Copies {
		if isOldCopy(c) {
			tx.orphanFile(c.NodeId, record.CopyMiB(v, c.SizeMib))
			tx.resumeCleanup(v, c.NodeId, own)
		}
	}
}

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

// resumeCleanup calls renewRemoval for the owner of a volume that has lost its copy on node.
func (tx *tx) resumeCleanup(v *logv1.ClusterVolume, node uint64, own *logv1.Node) {
	if vm := tx.VMByUID(v.Owner); record.IsStandbyOn(vm, node) {
		vm = copyVM(vm)
		tx.renewRemoval(vm, own)
		tx.putRecord(vmKey(vm.Name), vm)
	}
}

// renewRemoval has the host of a standby placement acknowledge the removal again, after awaitsCleanup may have
// changed. The caller must store the modified vm. For own, see notifyHost.
func (tx *tx) renewRemoval(vm *logv1.VM, own *logv1.Node) {
	if vm.Migration.GetOther() == nil || record.IsMigrating(vm) {
		return
	}
	vm.Migration = clone(vm.Migration)
	vm.Migration.AssignmentRevision = tx.index
	tx.notifyHost(vm.Migration.Other.NodeId, own)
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
		v := s.Volume(hold.Volume)
		if v == nil {
			return text.VolumeGone.With(hold.Volume), ""
		}

		isReady := v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_READY
		isReplicated := v.Replication != nil
		isBeingWritten := !hold.ReadOnly && !isDown(vm)
		keeper := s.keeperOf(v, vm)
		switch {
		case keeper != nil:
			return text.VolumeShared.With(record.DescribeVolumeUser(keeper, v.Uid), v.Name), releaseAdvice(keeper, v)
		case v.Deleting:
			return text.ItsVolumeDeleting.With(v.Name), ""
		case v.Owner != "" && !v.Status.GetMade():
			return text.DiskNotReady.With(v.Disk), text.RestartFirst.With(vm.Name)
		case !isReady:
			return text.ItsVolumeNotReady.With(v.Name, v.Status.GetMessage()), text.SeeVolume.With(v.Name)
		case v.NodeId != vm.Placement.NodeId, record.IsVolumeMigrating(v):
			return text.ItsVolumeMoving.With(v.Name), text.WaitUntilEnded.With()
		case !isReplicated && v.Status.SizeMib != v.Spec.SizeMib:
			return text.ItsVolumeGrowing.With(v.Name), text.RestartFirst.With(vm.Name)
		case isReplicated && v.Spec.SizeMib > vmspec.MaxReplicatedMiB: // the move would add a mirror of that size
			return text.TooLargeToMirror.With(v.Name), text.StopOnce.With(vm.Name)
		case isReplicated && isBeingWritten && len(v.Replication.SessionKey) == 0:
			return text.RunsOlderSpec.With(), text.RestartFirst.With(vm.Name)
		}
	}
	return "", ""
}

// keeperOf returns another VM that needs a volume of vm to stay on its host, or nil.
func (s *State) keeperOf(v *logv1.ClusterVolume, vm *logv1.VM) *logv1.VM {
	for other := range s.VolumeUses(v.Uid) {
		if other.Uid == vm.Uid {
			continue
		}
		if !other.Deallocated || other.Restore != nil || record.IsMigrating(other) {
			return other
		}

		// A stopped VM follows a replicated volume as after a failover. A single copy must stay with the rest of that VM.
		if v.Replication == nil && s.staysBehind(other, vm) {
			return other
		}
	}
	return nil
}

// staysBehind reports whether a stopped VM has a host, or data that would not move with the VM moving.
func (s *State) staysBehind(stopped, moving *logv1.VM) bool {
	if stopped.Placement != nil || stopped.ShareNodeId != 0 {
		return true
	}

	moved := s.HeldVolumes(moving)
	return slices.ContainsFunc(s.HeldVolumes(stopped), func(v *logv1.ClusterVolume) bool { return v.NodeId != 0 && !slices.Contains(moved, v) })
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
	for _, v := range s.HeldVolumes(vm) {
		if c := copies.On(v, n.Id); c != nil && c.Mirror == nil {
			return text.HasOldCopy.With(v.Name)
		}
		if slices.ContainsFunc(n.GetHost().GetOrphanVolumes(), func(r *logv1.VolumeReport) bool { return r.Uid == v.GetUid() }) {
			return text.HasOrphanedVolume.With(v.Name, v.GetUid())
		}
	}
	return ""
}

// sendVolumes adds an arriving copy on target to each of the VM's volumes. The space is reserved in
// target, which the caller stores.
func (tx *tx) sendVolumes(vm *logv1.VM, target *logv1.Node) {
	for _, v := range tx.HeldVolumes(vm) {
		if v.Replication != nil { // repairCopies adds a mirror
			continue
		}

		v = clone(v)
		v.Copies = append(v.Copies, &logv1.VolumeCopy{NodeId: target.Id, Copy: tx.index, Arriving: true, SizeMib: v.Spec.SizeMib, OrderRevision: tx.index})
		tx.raiseEpoch(v)
		record.ReserveDisk(target, int64(record.FullMiB(v)))
		tx.putRecord(volumeKey(v.Name), v)
	}
}

// updateMigratingVolumes lets f modify each volume of the VM's migration and its arriving copy, and
// stores the volume with a new epoch.
func (tx *tx) updateMigratingVolumes(vm *logv1.VM, f func(*logv1.ClusterVolume, *logv1.VolumeCopy)) {
	m := vm.Migration
	for _, h := range vm.Volumes {
		v := clone(tx.VolumeByUID(h.Uid))
		for _, c := range v.GetCopies() {
			if c.Arriving && !c.Removing && c.Copy == m.Id {
				f(v, c)
				tx.raiseEpoch(v)
				tx.putRecord(volumeKey(v.Name), v)
				break
			}
		}
	}
}

// abandonVolumes orders the removal of the arriving copies of an aborted migration.
func (tx *tx) abandonVolumes(vm *logv1.VM) {
	tx.updateMigratingVolumes(vm, func(_ *logv1.ClusterVolume, c *logv1.VolumeCopy) {
		c.Removing = true
		c.OrderRevision = tx.index
	})
}

// switchVolumes makes the target the host of the VM's volumes, and turns the source's data into
// old copies. Both hosts keep their reservations.
func (tx *tx) switchVolumes(vm *logv1.VM, to *logv1.Node) {
	tx.updateMigratingVolumes(vm, func(v *logv1.ClusterVolume, c *logv1.VolumeCopy) {
		from := v.Node
		v.NodeId, c.NodeId = c.NodeId, v.NodeId
		v.Copy, c.Copy = c.Copy, v.Copy
		v.Node = to.Name
		v.Status.Message = text.VolumeArriving.With(from, to.Name)
		c.Arriving = false
		c.OrderRevision = tx.index
		c.Removing = false

		// Only the target has reserved space for an idle writable layer, and settleReservations releases that.
		if v.Idle {
			v.Idle = false
			c.SizeMib = 0
		}
		if v.Owner == "" {
			tx.addEvent(vocab.EventVolumeMoved, "", to.Name, text.VolumeMoved.With(v.Name, from, vm.Name))
		}
	})
}
