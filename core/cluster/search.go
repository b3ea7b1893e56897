package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The backup from which a cluster was restored may be out of date: the newest disks of a VM
// may be on another host, or not exist. So each host reports which VMs it has before it gets
// a lease. A VM with data does not start before its disks are found:
//
//   - The newest incarnation that a host reports has the VM's disks. The VM is placed there.
//   - Disks that were handed over for a move count only if the backup or the target shows that the
//     move has failed. A target that was removed, or that joined after the backup, reports nothing.
//   - A disk is missing when all hosts have reported, and none has a copy that counts.
//   - Volumes follow the VM that writes them, and are lost where a disk would be missing.
//   - Any other volume is on the host that reports its newest file.
//
// VMs that no other host has wait for a host that does not return, until it is removed with
// --lost.

var (
	notFound  = text.UnreportedSinceRestore.With()
	maybeLost = text.UnreportedAfterLoss.With()
	olderCopy = text.LostAfterLiveMove.With()

	maybeMigrated = text.LostAfterRestore.With()
	gotCopies     = text.CopiesAfterBackup.With()
)

// startDiskSearch marks the disks of vm as missing, so that it waits until a host reports them.
func startDiskSearch(vm *logv1.VM) {
	vm.SearchIncomplete = vm.SearchIncomplete && vm.Searching // the search of an earlier restore
	if vm.Searching = len(vm.Disks)+len(vm.Volumes) > 0; vm.Searching {
		record.ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
			d.Missing = notFound
			return d
		})
	}
	vm.Found, vm.FoundHandedOver = nil, 0
	switch m := vm.Migration; m.GetState() {
	case logv1.MigrationState_MIGRATION_STATE_CANCELLING, logv1.MigrationState_MIGRATION_STATE_FAILED:
		if !m.OutcomeUnknown {
			vm.FailedMigration = m.Id
		}
	}
}

// recordFoundVMs applies a host's list of its VMs after a restore.
func (tx *tx) recordFoundVMs(op *logv1.FoundOp) *logv1.Response {
	n := tx.Node(op.NodeId)
	if !n.GetHost().GetUnsearched() {
		return nil
	}
	for _, r := range op.Volumes {
		tx.findVolume(n.Id, r)
	}
	for _, f := range op.Orphaned {
		if vm := tx.VMByUID(f.Uid); vm != nil && (vm.Searching || tx.meta.Unsettled && record.WaitsForHost(vm)) {
			vm = copyVM(vm)
			record.RecordOrphaned(vm, f, notFound)
			tx.putRecord(vmKey(vm.Name), vm) // an old host gets all assignments with its next epoch
		}
	}
	for _, f := range op.Found {
		vm := tx.VMByUID(f.Uid)
		if vm == nil || vm.Deleting {
			continue
		}
		if vm.Searching {
			vm = copyVM(vm)
			tx.recordWhetherRun(vm, f)
			tx.putRecord(vmKey(vm.Name), vm)
		}
		if !f.Arriving {
			tx.foundVM(copyVM(vm), n, f)
		}
	}
	n = copyNode(tx.Node(op.NodeId))
	n.Host.Unsearched = false
	tx.putRecord(nodeKey(n.Id), n)
	tx.endSearch()
	return nil
}

// recordWhetherRun updates a VM's record in a restored cluster from the files that a host has found. Even
// without the disks, the files show whether the VM has run since the backup, or was only arriving.
func (s *State) recordWhetherRun(vm *logv1.VM, f *logv1.FoundVM) {
	switch index := f.Incarnation.GetIndex(); {
	case f.Arriving || f.NeverRun: // the incarnation on a target is the id of its move
		vm.FailedMigration = max(vm.FailedMigration, index)
	case !s.isInBackup(vm, f): // a start after the backup has created all disks
		record.ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
			d.Made = d.Made || d.Missing == notFound
			return d
		})
	}
}

// isInBackup reports whether the backup has the start that has written some files. An earlier search may have adopted it.
func (s *State) isInBackup(vm *logv1.VM, f *logv1.FoundVM) bool {
	return record.IsKnownIncarnation(s.meta, f.Incarnation) || record.SameIncarnation(vm.Placement.GetIncarnation(), f.Incarnation)
}

// foundVM adopts the disks that host n has found, if they are the newest so far. The copy vm is
// modified and stored. The VM has not been started since the restore.
func (tx *tx) foundVM(vm *logv1.VM, n *logv1.Node, f *logv1.FoundVM) {
	if !vm.Searching && !tx.meta.Unsettled || !record.HasNewestFiles(vm, n.Id, f) {
		return
	}
	if record.IsStandbyOn(vm, n.Id) { // the backup was made before its move had ended
		to := copyNode(tx.Node(n.Id)) // an earlier VM of the report may have changed the node
		tx.releaseStandby(vm, to, text.MovedBeforeRestore.With(n.Name))
		tx.putRecord(nodeKey(to.Id), to)
		vm = copyVM(tx.VM(vm.Name))
	}
	if p := vm.Placement; p != nil && p.NodeId != n.Id {
		from := copyNode(tx.Node(p.NodeId))
		p.Leaving = false
		tx.putRecord(vmKey(vm.Name), vm)
		tx.releasePlacement(vm, from, text.NewestDisksOn.With(n.Name))
		from.Host.Revision, from.Host.WithdrawnRevision = tx.index, tx.index
		tx.putRecord(nodeKey(from.Id), from)
		vm = copyVM(tx.VM(vm.Name))
		vm.HostLoss = nil
	}
	// A clone has started from its snapshot if it has moved since, or has run without a placement in the backup.
	if vm.Restore.GetNodeId() != n.Id || vm.Placement == nil && len(vm.Disks) == 0 && !f.NeverRun && f.Incarnation.GetIndex() >= vm.Restore.Index {
		vm.Restore = nil
	}
	tx.foundVolumes(vm, n.Id, f)
	record.ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		switch uid := record.ReportedDiskUID(d, f); {
		case uid != "":
			d.Uid, d.Made, d.Missing, d.NodeId, d.Node, d.WrittenBy = uid, true, "", n.Id, n.Name, f.Incarnation
		case !record.DiskHasContent(d) && d.TakeOver == "" && f.HandedOver == 0: // the disk was never created
			d.Missing, d.NodeId, d.Node = "", n.Id, n.Name
		}
		return d
	})
	vm.Searching, vm.Found, vm.FoundHandedOver = f.HandedOver != 0, f.Incarnation, f.HandedOver
	if vm.Placement != nil { // the VM may be running, so it keeps its incarnation
		vm.Placement.Incarnation = f.Incarnation
		tx.putAssignment(vm, copyNode(tx.Node(n.Id)))
		return
	}
	tx.putRecord(vmKey(vm.Name), vm)
}

// foundVolumes records that a VM's writable volumes are on the host where it was found. A VM never
// moves without them.
func (tx *tx) foundVolumes(vm *logv1.VM, node uint64, f *logv1.FoundVM) {
	inBackup := tx.isInBackup(vm, f)
	for _, h := range vm.Volumes {
		v := tx.VolumeByUID(h.Uid)
		if h.ReadOnly || v.GetNodeId() == 0 || v.Replication != nil || v.NodeId == node || inBackup && !copies.On(v, node).GetArriving() {
			continue
		}
		tx.rebindVolume(v, node)
	}
}

// mayHaveMigratedAway reports whether a host that has not reported may have a VM's newest data, at the end
// of the search. The source of a move can delete the VM's files before its copies of the volumes.
func mayHaveMigratedAway(vm *logv1.VM) bool {
	switch {
	case vm.Found != nil:
		return vm.FoundHandedOver != vm.FailedMigration
	case vm.Placement != nil: // unless the guest was still arriving there
		return vm.Placement.Incarnation.GetIndex() != vm.FailedMigration
	}
	return vm.SearchIncomplete
}

// setVolumesAside marks the writable volumes of vm as lost, because they may have moved to a host that
// never reported. Each gets a new uid, so its host lists the older copy as orphaned. The caller must
// store the modified vm.
func (tx *tx) setVolumesAside(vm *logv1.VM) {
	for _, h := range vm.Volumes {
		v := clone(tx.VolumeByUID(h.Uid))
		if n := tx.Node(v.GetNodeId()); h.ReadOnly || h.Leaving || v.GetReplication() != nil || n.GetHost() == nil || n.Lost {
			continue
		}
		var others []*logv1.VM
		for other := range tx.VolumeUses(h.Uid) {
			if other.Uid != vm.Uid {
				others = append(others, copyVM(other))
			}
		}
		// A volume never moves without all its VMs, so it has stayed if one of them has.
		if slices.ContainsFunc(others, func(o *logv1.VM) bool { return o.Found != nil && !mayHaveMigratedAway(o) }) || v.Status.Message == maybeMigrated {
			continue
		}
		tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_VOLUME, Uid: v.Uid, Name: v.Name})
		v.Uid, v.OrderRevision, v.Status.Made = fmt.Sprintf("%s.%d", v.Uid, tx.index), tx.index, true
		tx.removeCopies(v) // under the new uid, this only ends their reservations
		tx.loseVolume(v, maybeMigrated)
		for _, holder := range append(others, vm) {
			for i, hold := range holder.Volumes {
				if hold.Uid == h.Uid {
					holder.Volumes[i] = clone(hold)
					holder.Volumes[i].Uid = v.Uid
				}
			}
		}
		for _, other := range others {
			tx.putRecord(vmKey(other.Name), other)
		}
		tx.notifyVolumeUsers(v)
	}
}

// awaitsAllHosts reports whether the search for a VM's disks needs the report of each host. A VM that
// allows new disks needs them only if it has left the host on which its disks were found.
func awaitsAllHosts(vm *logv1.VM) bool {
	return record.WaitsForHost(vm) || vm.Found != nil && len(vm.Disks) > 0
}

// endSearch ends the search for disks once all hosts have reported. A VM that allows new disks waits
// only for its own host's report, and for the cluster to settle.
func (tx *tx) endSearch() {
	left := !tx.copySite().HasAllReports()
	list := slices.DeleteFunc(slices.Collect(Find[*logv1.VM](tx.State, "", index.Searching)), func(vm *logv1.VM) bool {
		return left && (awaitsAllHosts(vm) || tx.meta.Unsettled || tx.Node(vm.GetPlacement().GetNodeId()).GetHost().GetUnsearched())
	})
	for _, vm := range list {
		vm = copyVM(tx.VM(vm.Name)) // an earlier VM may have set a shared volume aside
		vm.Searching = false
		record.ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
			if d.Missing == "" && d.Made && vm.Found != nil && mayHaveMigratedAway(vm) {
				d.Missing = olderCopy
			}
			switch {
			case d.Missing == "":
			case d.Missing == olderCopy && record.WaitsForHost(vm): // a new uid makes the host set the outdated copy aside
				was := d
				d = tx.newDisk(vm, was.Name)
				d.Made, d.Missing, d.NodeId, d.Node = true, was.Missing, was.NodeId, was.Node
			case !record.WaitsForHost(vm):
				d = tx.newDisk(vm, d.Name)
				d.NodeId, d.Node = vm.GetPlacement().GetNodeId(), vm.GetPlacement().GetNode()
			case !d.Made: // the disk was never created, or a host would have it
				d.Missing = ""
			}
			return d
		})
		if mayHaveMigratedAway(vm) && !vm.Deleting {
			tx.setVolumesAside(vm)
		}
		for _, d := range record.MissingDisks(vm) {
			tx.addEvent("DiskMissing", vm.Name, d.Node, text.DiskMissing.With(d.Name, d.Missing))
		}
		if vm.Placement == nil {
			tx.putRecord(vmKey(vm.Name), vm)
			continue
		}
		tx.putAssignment(vm, copyNode(tx.Node(vm.Placement.NodeId)))
	}
	if len(list) > 0 {
		tx.retryPending() // these VMs come before new ones
	}
}

// loseUnsearched notes that a host was removed before it had reported what it has. The host may
// have had any missing disk.
func (tx *tx) loseUnsearched() {
	for vm := range Find[*logv1.VM](tx.State, "", index.Searching) {
		vm = copyVM(vm)
		vm.SearchIncomplete = true
		record.ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
			if d.Missing == notFound {
				d.Made, d.Missing = true, maybeLost
			}
			return d
		})
		tx.putRecord(vmKey(vm.Name), vm)
	}
}
