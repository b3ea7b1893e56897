package cluster

import (
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// findVolume applies a volume in the first report of a host after a restore. A volume that VMs keep on a host follows
// its writer instead (foundVolumes), but is never created again there.
func (tx *tx) findVolume(node uint64, r *logv1.VolumeReport) {
	v := tx.VolumeByUID(r.GetUid())
	if v == nil {
		tx.findReplacedDisk(r)
		return
	}
	e := tx.copySite().Edit(v)
	e.Find(node, r)
	tx.storeEdit(e)
	switch v = clone(tx.Volume(v.Name)); {
	case !copies.IsNewerFile(v, node, r):
	case v.NodeId == node:
		v.Copy, v.OrderRevision = r.Copy, tx.index
		tx.putRecord(volumeKey(v.Name), v)
	case !tx.isOpenByOther(v, nil) && !copies.HasRunSince(tx.VolumeUses(v.Uid), r):
		tx.rebindVolume(v, node)
		v = clone(tx.Volume(v.Name))
		v.Copy, v.Status = r.Copy, &logv1.VolumeStatus{Phase: logv1.VolumePhase_VOLUME_PHASE_READY, Made: true}
		tx.putRecord(volumeKey(v.Name), v)
		tx.addEvent("VolumeFound", "", v.Node, text.VolumeNamed.With(v.Name))
	case !v.Status.Made:
		v.Status.Made, v.OrderRevision = true, tx.index
		tx.putRecord(volumeKey(v.Name), v)
		tx.notifyVolumeUsers(v)
	}
}

// adoptOrphan reports whether it has bound a volume that had no host in the backup to n, which the caller stores. Such a host has
// joined the old cluster after the backup, so it is a new node.
func (tx *tx) adoptOrphan(n *logv1.Node, r *logv1.VolumeReport) bool {
	v := tx.VolumeByUID(r.GetUid())
	if !tx.isUnboundSinceBackup(v) || r.Replication != nil || !copies.IsNewerFile(v, n.Id, r) {
		return false
	}
	v = clone(v)
	tx.bindVolume(v, n)
	v.Copy, v.Status.Made = r.Copy, true
	tx.putRecord(volumeKey(v.Name), v)
	return true
}

func (s *State) isUnboundSinceBackup(v *logv1.ClusterVolume) bool {
	return v != nil && v.NodeId == 0 && record.DiskOrigin(v.Uid).GetGeneration() < s.meta.Generation
}

// rebindVolume records that a volume is on another host, and moves its reservation.
func (tx *tx) rebindVolume(v *logv1.ClusterVolume, node uint64) {
	to := copyNode(tx.Node(node))
	if copies.On(v, node) != nil { // the copy has become the volume
		tx.dropCopy(v, to, node)
	}
	if from := tx.Node(v.NodeId); from.GetHost() != nil {
		from = copyNode(from)
		record.ReserveDisk(from, -int64(record.VolumeMiB(v)))
		from.Host.Revision, from.Host.WithdrawnRevision = tx.index, tx.index
		tx.putRecord(nodeKey(from.Id), from)
	}
	v = clone(tx.Volume(v.Name))
	record.ReserveDisk(to, int64(record.VolumeMiB(v)))
	v.NodeId, v.Node, v.OrderRevision = to.Id, to.Name, tx.index
	tx.putRecord(volumeKey(v.Name), v)
	tx.putRecord(nodeKey(to.Id), to)
}

// findReplacedDisk marks a disk as missing if an orphaned volume has its newer data, because the VM got copies after
// the backup. The new uid makes hosts set older files aside.
func (tx *tx) findReplacedDisk(r *logv1.VolumeReport) {
	vm := tx.VMByUID(record.VolumeOwner(r))
	old := record.DiskReplacedBy(vm, r)
	if old == nil || vm.Deleting || !vm.Searching && !tx.meta.Unsettled || old.Missing == gotCopies ||
		record.IsNewer(record.DiskOrigin(old.Uid), record.DiskOrigin(r.Uid)) { // an earlier restore has orphaned the volume
		return
	}
	vm, d := copyVM(vm), tx.newDisk(vm, old.Name)
	d.Made, d.Missing, d.NodeId, d.Node = true, gotCopies, old.NodeId, old.Node
	vm.Disks = slices.Clone(vm.Disks)
	vm.Disks[slices.Index(vm.Disks, old)] = d
	if vm.Placement == nil {
		tx.putRecord(vmKey(vm.Name), vm)
		return
	}
	tx.putAssignment(vm, copyNode(tx.Node(vm.Placement.NodeId)))
}

// awaitsVolumeSearch reports whether a VM has a volume that had no host in the backup, and may be on a host that has not reported.
func (s *State) awaitsVolumeSearch(vm *logv1.VM) bool {
	return slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool {
		return s.isUnboundSinceBackup(s.Volume(h.Volume)) && !s.copySite().HasAllReports()
	})
}
