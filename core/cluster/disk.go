package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/placement"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A disk that belongs to one VM has a record in that VM. The record exists from the first spec
// that names the disk until the VM is deleted:
//
//	bound to a host ──► made ──► missing ──► replaced by a new disk, which its user asks for
//	      ▲                │  ▲       │
//	      └── VM is placed │  └───────┘ a host reports it again
//	                       └──► replaced, with on_host_loss replace and a lost host
//
// A VM starts only with the disks that its records name. A host never creates a disk again
// that was made. VMDisk.written_by is the generation of the content: the incarnation that
// wrote it last.

// recordDisks adds a record to vm for each new disk in its spec. A disk that the spec no longer
// names keeps its record and its file.
func (tx *tx) recordDisks(vm *logv1.VM) {
	for _, name := range vmspec.OwnDisks(vm.Spec) {
		if record.FindDisk(vm, name) == nil {
			d := tx.newDisk(vm, name)
			if p := vm.Placement; p != nil {
				d.NodeId, d.Node = p.NodeId, p.Node
			}
			vm.Disks = append(vm.Disks, d)
		}
	}
	record.AwaitUnreportedDisks(vm, tx.VM(vm.Name))
	for _, d := range vm.Disks { // loseStranded has skipped a VM that began to wait for its host only now
		if record.WaitsForHost(vm) && record.IsDiskTiedToHost(d) && d.Missing == "" && tx.Node(d.NodeId).GetHost() == nil {
			record.LoseDisks(vm, &logv1.Node{Id: d.NodeId, Name: d.Node})
		}
	}
}

// recordTakeOver has the directory of a new VM begin as a copy of one on a host.
func (s *State) recordTakeOver(vm *logv1.VM, t *logv1.TakeOver) *logv1.Response {
	if t == nil {
		return nil
	}
	directory := cmp.Or(t.Directory, bootspec.MicrovmStateDir+"/"+vm.Name)
	if err := vmspec.ValidateTakeOver(vm.Spec, directory); err != nil {
		return &logv1.Response{Error: err}
	}
	n := s.NodeByName(t.Node)
	switch {
	case n == nil:
		return noNode(t.Node)
	case n.Host == nil:
		return refuseField("take_over.node", text.TargetNotHost, t.Node)
	}
	d := record.FindDisk(vm, vmspec.Directory)
	d.TakeOver, d.NodeId, d.Node = directory, n.Id, n.Name
	return nil
}

// newDisk returns the record of an empty disk. One entry can replace disks of the same name in several VMs.
func (tx *tx) newDisk(vm *logv1.VM, name string) *logv1.VMDisk {
	origin := fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index)
	if origin != vm.Uid {
		origin += "." + vm.Uid
	}
	return &logv1.VMDisk{Name: name, Uid: origin + "/" + name}
}

// addDiskNeeds restricts an unplaced VM to the host with its disks. A VM that allows new disks is
// not restricted while that host is unschedulable, unless the host is about to get its lease.
func (s *State) addDiskNeeds(n *schedule.Need, vm *logv1.VM) {
	if vm.Placement != nil {
		return // a placed VM that moves orphans its disks or takes them along
	}
	for _, d := range vm.Disks {
		mayReturn := (d.Missing == "" || vm.Searching) && s.isAboutToGetLease(s.Node(d.NodeId))
		if !record.IsDiskTiedToHost(d) || record.DiskStaysMissing(vm, d) || !record.WaitsForHost(vm) && !mayReturn && !s.fitsNode(*n, s.Node(d.NodeId)) {
			continue
		}
		local := schedule.Local{Host: d.NodeId, What: text.DiskNamed.With(d.Name), Where: d.Node}
		if !slices.Contains(n.Local, local) {
			n.Local = append(n.Local, local)
		}
	}
}

// fitsNode reports whether a VM with a need can be placed on a node now.
func (s *State) fitsNode(n schedule.Need, node *logv1.Node) bool {
	if !placement.IsSchedulable(node) {
		return false
	}
	h := placement.HostOf(node, s.vcpuOvercommit())
	s.fillPortsAndDevices(h, n, "")
	return len(schedule.Obstacles(nil, h, n)) == 0
}

// bindDisks binds the disks of vm to the host of its new placement. Missing disks and disks on
// another host are replaced, even if that host never reported them. addDiskNeeds allows that only
// with on_host_loss replace.
//
// The disks are also replaced on a lost host that returns, if it had reported none of them. No record
// then names the incarnation of their files.
func (tx *tx) bindDisks(vm *logv1.VM) {
	p := vm.Placement
	var replaced []string
	unreported := record.ContinuedIncarnation(vm, p.NodeId) == nil && (!record.WaitsForHost(vm) || vm.HostLoss != nil)
	vm.Searching = false
	record.ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if record.DiskStaysMissing(vm, d) {
			return d
		}
		if d.NodeId != 0 && (d.NodeId != p.NodeId || unreported && !record.IsDiskTiedToHost(d)) || d.Missing != "" {
			replaced = append(replaced, d.Name)
			old := d
			d = tx.newDisk(vm, d.Name)
			d.Replaces = old.Uid
		}
		d.NodeId, d.Node = p.NodeId, p.Node
		return d
	})
	if len(replaced) > 0 && vm.Restore != nil { // the host may have restored the snapshot to the old disks
		vm.Restore = clone(vm.Restore)
		vm.Restore.Index = tx.index
	}
	if len(replaced) > 0 {
		tx.addEvent("DisksReplaced", vm.Name, p.Node, text.DisksReplaced.With(strings.Join(replaced, ", ")))
	}
}

// leaveDisks gives vm new disks for its next host, after it was ordered to leave node. The host has
// moved the old disks to its orphaned files.
func (tx *tx) leaveDisks(vm *logv1.VM, node *logv1.Node) {
	if needsHostToLeave(vm) && node.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return // released by a fence
	}
	if vm.Searching && !record.WaitsForHost(vm) {
		return // the VM may have left after the backup, and its next host may still report disks
	}
	var left []string
	record.ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if vm.Placement.UnlessRun {
			return tx.newDisk(vm, d.Name)
		}
		if record.DiskHasContent(d) {
			left = append(left, d.Name)
			return tx.newDisk(vm, d.Name)
		}
		next := tx.newDisk(vm, d.Name) // the host may have written the disk without reporting it
		next.Replaces = d.Replaces
		return next
	})
	if len(left) > 0 {
		tx.addEvent("DisksOrphaned", vm.Name, node.Name, text.DisksOrphaned.With(node.Name, strings.Join(left, ", ")))
	}
}

// strandedOn returns the unplaced VMs that wait for a node because it has their disks.
func (s *State) strandedOn(node uint64) (list []*logv1.VM) {
	for name := range s.usage.Unplaced(node) {
		if vm := s.VM(name); record.WaitsForHost(vm) &&
			slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.NodeId == node && d.Missing == "" && record.IsDiskTiedToHost(d) }) {
			list = append(list, vm)
		}
	}
	return list
}

// loseStranded marks the disks that unplaced VMs had on a removed node as missing.
func (tx *tx) loseStranded(n *logv1.Node) {
	for _, vm := range tx.strandedOn(n.Id) {
		vm = copyVM(vm)
		record.LoseDisks(vm, n)
		tx.putRecord(vmKey(vm.Name), vm)
		tx.addEvent("DiskMissing", vm.Name, n.Name, text.DisksLostWithHost.With(n.Name, record.MissingDisksAdvice(vm, record.MissingDisks(vm))))
	}
}

// observeDisks updates the disk records of a VM from its host's observation. The caller must store
// the modified vm and n.
func (tx *tx) observeDisks(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	if !slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return record.ReportChangesDisk(vm, d, o) }) {
		return
	}
	tx.renewRemoval(vm, n)
	record.ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		switch {
		case !record.ReportChangesDisk(vm, d, o):
		case slices.Contains(o.Disks, d.Uid):
			if d.Missing != "" {
				tx.addEvent("DiskFound", vm.Name, n.Name, text.DiskFound.With(d.Name))
			}
			d.Made, d.Missing, d.NodeId, d.Node, d.WrittenBy = true, "", n.Id, n.Name, vm.Placement.Incarnation
			d.Started = d.Started || record.IsFirstRun(d, o)
		default:
			d.Made, d.Missing = true, text.HostLacksDisk.With(n.Name)
			tx.addEvent("DiskMissing", vm.Name, n.Name, text.DiskMissing.With(d.Name, d.Missing))
		}
		return d
	})
}

// renewRemoval sends record.DisposalOf again to the host that a VM has moved from, which may still keep the
// disks. The VM is the caller's own copy; own is as of tell.
func (tx *tx) renewRemoval(vm *logv1.VM, own *logv1.Node) {
	if m := vm.Migration; m.GetState() == logv1.MigrationState_MIGRATION_STATE_SWITCHED && m.Other != nil {
		vm.Migration = clone(m)
		vm.Migration.AssignmentRevision = tx.index
		tx.notifyHost(m.Other.NodeId, own)
	}
}

// whyDisksBlock returns the status of a VM that can't be placed because its disks are missing, or
// empty strings.
func (s *State) whyDisksBlock(vm *logv1.VM) (reason, message string) {
	if vm.Searching && awaitsAllHosts(vm) || s.awaitsVolumeSearch(vm) {
		var silent []string
		for n := range Find[*logv1.Node](s, "", index.Searching) {
			silent = append(silent, n.Name)
		}
		return "DisksSearched", text.DisksSearched.With(record.DescribeNames(silent))
	}
	if missing := record.MissingDisks(vm); len(missing) > 0 && !vm.Searching && record.WaitsForHost(vm) {
		return "DiskMissing", text.DiskMissingWhy.With(missing[0].Name, missing[0].Missing, record.MissingDisksAdvice(vm, missing))
	}
	return "", ""
}

// renewDisks replaces the named missing disks of vm with new ones. The start is refused if another
// disk is missing too, or if a named disk is not missing.
func (tx *tx) renewDisks(vm *logv1.VM, names []string) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	missing := record.MissingDisks(vm)
	if vm.Searching { // the disks may still be found
		missing = nil
	}
	for _, name := range names {
		if !slices.ContainsFunc(missing, func(d *logv1.VMDisk) bool { return d.Name == name }) && !tx.copySite().IsLost(tx.ownVolume(vm, name)) {
			return &logv1.Response{Error: invalidField("new_disks", text.DiskNotMissing, vm.Name, name)}
		}
	}
	for _, d := range missing {
		if !slices.Contains(names, d.Name) {
			return refuse(code, text.StartWithoutDisk, vm.Name, d.Name, d.Missing, record.MissingDisksAdvice(vm, missing))
		}
	}
	if len(names) == 0 {
		return nil
	}
	lost := slices.DeleteFunc(slices.Clone(names), func(d string) bool { return !tx.copySite().IsLost(tx.ownVolume(vm, d)) })
	if resp := tx.renewOwnVolumes(vm, lost); resp != nil {
		return resp
	}
	record.ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if slices.Contains(names, d.Name) {
			d = tx.newDisk(vm, d.Name)
			d.NodeId, d.Node = vm.GetPlacement().GetNodeId(), vm.GetPlacement().GetNode()
		}
		return d
	})
	tx.addEvent("DisksGivenUp", vm.Name, vm.GetPlacement().GetNode(), text.DisksGivenUp.With(strings.Join(names, ", ")))
	return nil
}

// diskOrders returns the orders for the VM's disks that one of specs uses.
func (s *State) diskOrders(vm *logv1.VM, node uint64, specs ...*blixardv1.VMSpec) (list []*logv1.DiskOrder) {
	for _, d := range vm.Disks {
		if slices.ContainsFunc(specs, func(spec *blixardv1.VMSpec) bool { return slices.Contains(vmspec.OwnDisks(spec), d.Name) }) {
			list = append(list, &logv1.DiskOrder{Name: d.Name, Uid: d.Uid, Made: record.IsDiskExpectedOn(vm, d, node)})
			if !record.DiskHasContent(d) {
				list[len(list)-1].TakeOver = d.TakeOver
			}
		}
	}
	return list
}

// Disposals decides the fate of VM files that a host has found without a matching assignment.
// Undecided VMs are omitted, and the host keeps their files.
func (s *State) Disposals(node uint64, found []*logv1.FoundVM) (list []*logv1.Disposal) {
	for _, f := range found {
		if d := s.disposalOf(node, f); d != nil {
			d.Uid, d.Incarnation = f.Uid, f.Incarnation
			list = append(list, d)
		}
	}
	return list
}

func (s *State) disposalOf(node uint64, f *logv1.FoundVM) *logv1.Disposal {
	vm := s.VMByUID(f.Uid)
	switch {
	case vm.GetKeepDisks(), vm == nil && s.mayHaveKeptDisks(f.Uid):
		return &logv1.Disposal{}
	case vm == nil:
		return &logv1.Disposal{All: s.isKnownUID(f.Uid)}
	case vm.Deleting:
		return &logv1.Disposal{All: true}
	case vm.Searching, s.Unsettled(vm):
		return nil
	case record.SameIncarnation(record.PlacementOn(vm, node).GetIncarnation(), f.Incarnation): // the host has not received the assignment yet
		return nil
	case f.Arriving: // after a restore, this may be the last copy
		return &logv1.Disposal{All: len(record.MissingDisks(vm)) == 0}
	}
	d := &logv1.Disposal{}
	for _, uid := range f.Disks {
		i := slices.IndexFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.Uid == uid || d.Replaces == uid })
		if i < 0 {
			continue // made after the backup from which the cluster was restored
		}
		disk := vm.Disks[i]
		here := disk.NodeId == node && disk.Uid == uid
		superseded := disk.Uid == uid && disk.Made || disk.Uid != uid && disk.Started
		needed := here || !superseded
		switch {
		case disk.Missing != "", // may be the last copy
			disk.NodeId == node && disk.Uid != uid && !superseded,              // the VM has returned: its new disk needs the place
			here && disk.Made && record.IsNewer(disk.WrittenBy, f.Incarnation): // the host's files were replaced by older ones
		case here && vm.Placement.GetNodeId() == node && vm.Placement.Leaving && !vm.Placement.UnlessRun: // no start will take the disk over
		case needed:
			return nil
		case disk.Uid != uid, record.IsNewer(disk.WrittenBy, f.Incarnation):
			d.Disks = append(d.Disks, uid)
		}
	}
	return d
}

// isKnownUID reports whether a uid was issued within this state's history. If such a VM has no
// record, a user deleted it. Any other VM was created after the backup that the cluster was restored
// from.
func (s *State) isKnownUID(uid string) bool {
	return record.IsKnownIncarnation(s.meta, record.DiskOrigin(uid))
}
