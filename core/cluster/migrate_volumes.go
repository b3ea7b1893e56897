package cluster

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A volume migrates live with the VM that writes it, if no other VM holds it. The volume's record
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
	}
}

// changeCopies calls f for each copy of v. f reports whether it changed the copy, which then gets a
// new order revision. The result is true if any copy changed.
func (tx *tx) changeCopies(v *logv1.ClusterVolume, f func(c *logv1.VolumeCopy) bool) (some bool) {
	for _, c := range v.Copies {
		if f(c) {
			c.OrderRevision, some = tx.index, true
		}
	}
	return some
}

// removeCopies marks all copies of v for removal.
func (tx *tx) removeCopies(v *logv1.ClusterVolume) {
	tx.changeCopies(v, func(c *logv1.VolumeCopy) bool {
		was := c.Removing
		c.Removing, c.Mirror = true, nil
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
	if v.Deleting && v.NodeId == 0 && len(v.Copies) == 0 {
		tx.forgetVolume(v)
		return
	} else if v.Deleting && v.NodeId == 0 {
		v.Status.Message = text.CopiesToDelete.With(tx.Node(v.Copies[0].NodeId).GetName())
	}
	tx.putRecord(volumeKey(v.Name), v)
}

// copyGone reports whether r shows that a copy marked for removal no longer exists. An arriving copy
// that became a full volume counts as gone, and remains as an orphan. This case arises after a
// restore from a backup made during the migration.
func copyGone(c *logv1.VolumeCopy, r *logv1.VolumeReport) bool {
	return c.Removing && (r.Absent || r.Copy != c.Copy || c.Arriving && !r.Arriving)
}

// confirmsArrival reports whether r confirms a migrated volume on its new host, while an old
// copy waits for that.
func confirmsArrival(v *logv1.ClusterVolume, r *logv1.VolumeReport) bool {
	return !r.Absent && !r.Arriving && r.Copy == v.Copy && slices.ContainsFunc(v.Copies, isOldCopy)
}

func isOldCopy(c *logv1.VolumeCopy) bool { return !c.Arriving && !c.Removing && c.Mirror == nil }

// arrivedAfterBackup reports whether r shows that the volume came from a migration that the restored
// state does not contain.
func arrivedAfterBackup(v *logv1.ClusterVolume, r *logv1.VolumeReport) bool {
	return !r.Absent && !r.Arriving && r.Copy != v.Copy && v.Replication == nil
}

// recordArrival updates v if r shows a completed migration. For an unknown migration, v adopts its
// id. Otherwise the old copies are marked for removal.
func (tx *tx) recordArrival(v *logv1.ClusterVolume, r *logv1.VolumeReport) {
	switch {
	case arrivedAfterBackup(v, r):
		v.Copy, v.OrderRevision = r.Copy, tx.index
	case confirmsArrival(v, r):
		tx.changeCopies(v, func(c *logv1.VolumeCopy) bool {
			isOld := isOldCopy(c)
			c.Removing = c.Removing || isOld
			return isOld
		})
	}
}

// whyVolumesStay returns why a VM's volumes can't migrate to any host, and the remedy. why is "" if
// they can.
func (s *State) whyVolumesStay(vm *logv1.VM) (why, advice string) {
	for _, h := range vm.Volumes {
		if h.Leaving {
			return text.MayUseVolume.With(h.Volume), text.RestartFirst.With(vm.Name)
		}
	}
	for _, m := range vm.Spec.GetVolumes() {
		v := s.Volume(m.Volume)
		switch {
		case v == nil:
			return text.VolumeGone.With(m.Volume), ""
		case m.ReadOnly:
			return text.ReadOnlyVolumeStays.With(v.Name, v.Node), text.OnlyWrittenVolumesMove.With()
		case s.otherUser(v, vm.Uid) != "":
			return text.VolumeShared.With(s.otherUser(v, vm.Uid), v.Name), text.OnlyOwnVolumesMove.With()
		case v.Deleting:
			return text.ItsVolumeDeleting.With(v.Name), ""
		case v.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY:
			return text.ItsVolumeNotReady.With(v.Name, v.Status.GetMessage()), text.SeeVolume.With(v.Name)
		case v.Status.SizeMib != v.Spec.SizeMib && v.Replication == nil:
			return text.ItsVolumeGrowing.With(v.Name), text.RestartFirst.With(vm.Name)
		case v.Replication != nil && len(v.Replication.SessionKey) == 0:
			return text.RunsOlderSpec.With(), text.RestartFirst.With(vm.Name)
		case record.IsVolumeMigrating(v):
			return text.ItsVolumeMoving.With(v.Name), text.WaitUntilEnded.With()
		}
	}
	return "", ""
}

// volumesSize returns the space that a host reserves for the volumes in a VM's spec.
func (s *State) volumesSize(vm *logv1.VM) (mib uint64) {
	for _, m := range vm.Spec.GetVolumes() {
		mib += record.VolumeMiB(s.Volume(m.Volume))
	}
	return mib
}

// whyCopyConflicts returns a reason if a host already has a copy or an orphan of one of the VM's
// volumes, or "".
func (s *State) whyCopyConflicts(vm *logv1.VM, n *logv1.Node) string {
	for _, m := range vm.Spec.GetVolumes() {
		v := s.Volume(m.Volume)
		if c := copies.On(v, n.Id); c != nil && c.Mirror == nil {
			return text.HasOldCopy.With(m.Volume)
		}
		if slices.ContainsFunc(n.GetHost().GetOrphanVolumes(), func(r *logv1.VolumeReport) bool { return r.Uid == v.GetUid() }) {
			return text.HasOrphanedVolume.With(m.Volume, v.GetUid())
		}
	}
	return ""
}

// sendVolumes adds an arriving copy on target to each of the VM's volumes. The space is reserved in
// target, which the caller stores.
func (tx *tx) sendVolumes(vm *logv1.VM, target *logv1.Node) {
	for _, m := range vm.Spec.GetVolumes() {
		v := clone(tx.Volume(m.Volume))
		if v.Replication != nil { // repairCopies adds a mirror
			continue
		}
		v.Copies = append(v.Copies, &logv1.VolumeCopy{NodeId: target.Id, Copy: tx.index, Arriving: true, SizeMib: v.Spec.SizeMib, OrderRevision: tx.index})
		record.ReserveDisk(target, int64(record.VolumeMiB(v)))
		tx.putRecord(volumeKey(v.Name), v)
	}
}

// updateMigratingVolumes lets f modify each volume of the VM's migration and its arriving copy, and
// stores the volume.
func (tx *tx) updateMigratingVolumes(vm *logv1.VM, f func(*logv1.ClusterVolume, *logv1.VolumeCopy)) {
	m := vm.Migration
	for _, h := range vm.Volumes {
		v := clone(tx.VolumeByUID(h.Uid))
		for _, c := range v.GetCopies() {
			if c.Arriving && !c.Removing && c.Copy == m.Id {
				f(v, c)
				tx.putRecord(volumeKey(v.Name), v)
				break
			}
		}
	}
}

// abandonVolumes orders the removal of the arriving copies of an aborted migration.
func (tx *tx) abandonVolumes(vm *logv1.VM) {
	tx.updateMigratingVolumes(vm, func(_ *logv1.ClusterVolume, c *logv1.VolumeCopy) { c.Removing, c.OrderRevision = true, tx.index })
}

// switchVolumes makes the target the host of the VM's volumes, and turns the source's data into
// old copies. Both hosts keep their reservations.
func (tx *tx) switchVolumes(vm *logv1.VM, to *logv1.Node) {
	tx.updateMigratingVolumes(vm, func(v *logv1.ClusterVolume, c *logv1.VolumeCopy) {
		from := v.Node
		v.NodeId, c.NodeId, v.Node = c.NodeId, v.NodeId, to.Name
		v.Copy, c.Copy, c.Arriving = c.Copy, v.Copy, false
		v.OrderRevision, c.OrderRevision = tx.index, tx.index
		v.Status.Message = text.VolumeArriving.With(from, to.Name)
		c.Removing = false
		tx.addEvent("VolumeMoved", "", to.Name, text.VolumeMoved.With(v.Name, from, vm.Name))
	})
}
