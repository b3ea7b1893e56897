package cluster

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/describe"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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
		if diskOf(vm, name) == nil {
			d := tx.newDisk(vm, name)
			if p := vm.Placement; p != nil {
				d.NodeId, d.Node = p.NodeId, p.Node
			}
			vm.Disks = append(vm.Disks, d)
		}
	}
	for _, d := range vm.Disks { // loseStranded has skipped a VM that began to wait for its host only now
		if waitsForHost(vm) && tiedToHost(d) && d.Missing == "" && tx.Node(d.NodeId).GetHost() == nil {
			loseDisks(vm, &logv1.Node{Id: d.NodeId, Name: d.Node})
		}
	}
	changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk { // bindDisks would replace a disk that the lost host has not reported
		if waitsForHost(vm) && vm.Placement == nil && vm.HostLoss != nil && d.NodeId != 0 && !tiedToHost(d) {
			d.Made, d.Missing = true, text.LostBeforeReport.With(d.Node)
		}
		return d
	})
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
	d := diskOf(vm, vmspec.Directory)
	d.TakeOver, d.NodeId, d.Node = directory, n.Id, n.Name
	return nil
}

// tiedToHost reports whether a disk has content, or gets it from a directory of its host.
func tiedToHost(d *logv1.VMDisk) bool { return hasContent(d) || d.TakeOver != "" }

// newDisk returns the record of an empty disk. One entry can replace disks of the same name in several VMs.
func (tx *tx) newDisk(vm *logv1.VM, name string) *logv1.VMDisk {
	origin := fmt.Sprintf("%d-%d", tx.meta.Generation, tx.index)
	if origin != vm.Uid {
		origin += "." + vm.Uid
	}
	return &logv1.VMDisk{Name: name, Uid: origin + "/" + name}
}

// hasContent reports whether a VM has written a disk. After a live migration, a disk counts as made
// only when the new host has reported it.
func hasContent(d *logv1.VMDisk) bool { return d.Made || d.WrittenBy != nil }

// holdsData reports whether a VM may have written data to its host, under its current spec or an
// earlier one.
func holdsData(vm *logv1.VM) bool {
	return vmspec.KeepsData(vm.Spec) || slices.ContainsFunc(vm.Disks, hasContent)
}

// waitsForHost reports whether a VM stays on its host when the host is lost. If on_host_loss is not
// set, a VM stays if it holds data that no other host has.
func waitsForHost(vm *logv1.VM) bool {
	if how := vm.Spec.GetOnHostLoss(); how != logv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED {
		return how == logv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	return holdsData(vm) && len(vm.CopyNodes) == 0
}

func diskOf(vm *logv1.VM, name string) *logv1.VMDisk {
	for _, d := range vm.GetDisks() {
		if d.Name == name {
			return d
		}
	}
	return nil
}

// changeDisks replaces each disk record of vm with the result of f, which gets a copy.
func changeDisks(vm *logv1.VM, f func(*logv1.VMDisk) *logv1.VMDisk) {
	disks := make([]*logv1.VMDisk, 0, len(vm.Disks))
	for _, d := range vm.Disks {
		disks = append(disks, f(clone(d)))
	}
	vm.Disks = disks
}

// addDiskNeeds restricts an unplaced VM to the host with its disks. A VM that allows new disks is
// not restricted while that host is unschedulable, unless the host is about to get its lease.
func (s *State) addDiskNeeds(n *schedule.Need, vm *logv1.VM) {
	if vm.Placement != nil {
		return // a placed VM that moves leaves its disks behind or takes them along
	}
	for _, d := range vm.Disks {
		if !tiedToHost(d) || !waitsForHost(vm) && !s.fitsNode(*n, s.Node(d.NodeId)) && !s.isAboutToGetLease(s.Node(d.NodeId)) {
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
	if !isSchedulable(node) {
		return false
	}
	h := scheduleHost(node, s.vcpuOvercommit())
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
	unreported := continuedIncarnation(vm, p.NodeId) == nil && (!waitsForHost(vm) || vm.HostLoss != nil)
	vm.Searching = false
	changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if d.NodeId != 0 && (d.NodeId != p.NodeId || unreported && !tiedToHost(d)) || d.Missing != "" {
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
// moved the old disks to its left-behind files.
func (tx *tx) leaveDisks(vm *logv1.VM, node *logv1.Node) {
	if needsHostToLeave(vm) && node.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
		return // released by a fence
	}
	if vm.Searching && !waitsForHost(vm) {
		return // the VM may have left after the backup, and its next host may still report disks
	}
	var left []string
	changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if vm.Placement.UnlessRun {
			return tx.newDisk(vm, d.Name)
		}
		if hasContent(d) {
			left = append(left, d.Name)
			return tx.newDisk(vm, d.Name)
		}
		next := tx.newDisk(vm, d.Name) // the host may have written the disk without reporting it
		next.Replaces = d.Replaces
		return next
	})
	if len(left) > 0 {
		tx.addEvent("DisksLeft", vm.Name, node.Name, text.DisksLeft.With(node.Name, strings.Join(left, ", ")))
	}
}

// loseDisks marks the disks of vm on a permanently lost host as missing. Unreported disks are
// included, because they may have been written too.
func loseDisks(vm *logv1.VM, node *logv1.Node) {
	changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if d.NodeId == node.Id {
			d.Made, d.Missing = true, text.HostLostPermanently.With(node.Name)
		}
		return d
	})
}

// strandedOn returns the unplaced VMs that wait for a node because it has their disks.
func (s *State) strandedOn(node uint64) (list []*logv1.VM) {
	s.VMs("", func(vm *logv1.VM) bool {
		if vm.Placement == nil && waitsForHost(vm) &&
			slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.NodeId == node && d.Missing == "" && tiedToHost(d) }) {
			list = append(list, vm)
		}
		return true
	})
	return list
}

// loseStranded marks the disks that unplaced VMs had on a removed node as missing.
func (tx *tx) loseStranded(n *logv1.Node) {
	for _, vm := range tx.strandedOn(n.Id) {
		vm = copyVM(vm)
		loseDisks(vm, n)
		tx.putRecord(vmKey(vm.Name), vm)
		tx.addEvent("DiskMissing", vm.Name, n.Name, text.DisksLostWithHost.With(n.Name, diskAdvice(vm, missingDisks(vm))))
		tx.retryPending()
	}
}

// moveDisks records that a VM's disks are on its new host after a live migration. The old host
// keeps its copies until the new one has reported the disks. A disk that the spec does not
// name has stayed behind.
func moveDisks(vm *logv1.VM, from *logv1.Node) {
	names, p := vmspec.OwnDisks(vm.Spec), vm.Placement
	changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		switch {
		case slices.Contains(names, d.Name):
			d.NodeId, d.Node, d.WrittenBy, d.Made = p.NodeId, p.Node, p.Incarnation, false
		case d.Made && d.Missing == "":
			d.Missing = text.DiskStayed.With(from.Name)
		}
		return d
	})
}

// observeDisks updates the disk records of a VM from its host's observation. The caller must store
// the modified vm and n.
func (tx *tx) observeDisks(n *logv1.Node, vm *logv1.VM, o *logv1.Observation) {
	if !slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return changesDiskRecord(vm, d, o) }) {
		return
	}
	tx.renewRemoval(vm, n)
	changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		switch {
		case !changesDiskRecord(vm, d, o):
		case slices.Contains(o.Disks, d.Uid):
			if d.Missing != "" {
				tx.addEvent("DiskFound", vm.Name, n.Name, text.DiskFound.With(d.Name))
			}
			d.Made, d.Missing, d.NodeId, d.Node, d.WrittenBy = true, "", n.Id, n.Name, vm.Placement.Incarnation
			d.Started = d.Started || isFirstRun(d, o)
		default:
			d.Made, d.Missing = true, text.HostLacksIt.With(n.Name)
			tx.addEvent("DiskMissing", vm.Name, n.Name, text.DiskMissing.With(d.Name, d.Missing))
		}
		return d
	})
}

// renewRemoval sends removalOf again to the host that a VM has moved from, which may still keep the
// disks. The VM is the caller's own copy; own is as of tell.
func (tx *tx) renewRemoval(vm *logv1.VM, own *logv1.Node) {
	if m := vm.Migration; m.GetState() == logv1.MigrationState_MIGRATION_STATE_SWITCHED && m.Other != nil {
		vm.Migration = clone(m)
		vm.Migration.AssignmentRevision = tx.index
		tx.notifyHost(m.Other.NodeId, own)
	}
}

// changesDiskRecord reports whether an observation changes the record of a disk.
func changesDiskRecord(vm *logv1.VM, d *logv1.VMDisk, o *logv1.Observation) bool {
	if slices.Contains(o.Disks, d.Uid) {
		return !d.Made || isFirstRun(d, o) || d.Missing != "" && !vm.Searching || !sameIncarnation(d.WrittenBy, vm.Placement.Incarnation)
	}
	return slices.Contains(o.MissingDisks, d.Uid) && d.Missing == ""
}

// isFirstRun reports whether an observation is the first to show that a guest has run with a disk
// that replaces another. The files of a VM also exist after a start that has failed.
func isFirstRun(d *logv1.VMDisk, o *logv1.Observation) bool {
	ran := o.Phase == logv1.Phase_PHASE_RUNNING || o.Phase == logv1.Phase_PHASE_PAUSED || o.Finished && !o.NeverRun
	return d.Replaces != "" && !d.Started && ran
}

// missingDisks returns the disks that a VM needs for its next start and that are missing.
func missingDisks(vm *logv1.VM) (list []*logv1.VMDisk) {
	if !slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.Missing != "" }) {
		return nil
	}
	for _, name := range vmspec.OwnDisks(vmspec.WithoutOwnMounts(vm.Spec)) {
		if d := diskOf(vm, name); d.GetMissing() != "" {
			list = append(list, d)
		}
	}
	return list
}

// whyDisksBlock returns the status of a VM that can't be placed because its disks are missing, or
// empty strings.
func (s *State) whyDisksBlock(vm *logv1.VM) (reason, message string) {
	if vm.Searching && awaitsAllHosts(vm) {
		var silent []string
		s.Nodes(func(n *logv1.Node) bool {
			if n.GetHost().GetUnsearched() {
				silent = append(silent, n.Name)
			}
			return true
		})
		return "DisksSearched", text.DisksSearched.With(describe.Names(silent))
	}
	if missing := missingDisks(vm); len(missing) > 0 && !vm.Searching && waitsForHost(vm) {
		return "DiskMissing", text.DiskMissingWhy.With(missing[0].Name, missing[0].Missing, diskAdvice(vm, missing))
	}
	return "", ""
}

// diskAdvice returns the remedy for a VM with missing disks.
func diskAdvice(vm *logv1.VM, missing []*logv1.VMDisk) string {
	var names []string
	for _, d := range missing {
		names = append(names, d.Name)
	}
	return text.DiskChoices.With(vm.Name, strings.Join(names, ","))
}

// renewDisks replaces the named missing disks of vm with new ones. The start is refused if another
// disk is missing too, or if a named disk is not missing.
func (tx *tx) renewDisks(vm *logv1.VM, names []string) *logv1.Response {
	const code = logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION
	missing := missingDisks(vm)
	if vm.Searching { // the disks may still be found
		missing = nil
	}
	for _, name := range names {
		if !slices.ContainsFunc(missing, func(d *logv1.VMDisk) bool { return d.Name == name }) && !copySite(tx.State).IsLost(ownVolume(tx.State, vm, name)) {
			return &logv1.Response{Error: invalidField("new_disks", text.DiskNotMissing, vm.Name, name)}
		}
	}
	for _, d := range missing {
		if !slices.Contains(names, d.Name) {
			return refuse(code, text.StartWithoutDisk, vm.Name, d.Name, d.Missing, diskAdvice(vm, missing))
		}
	}
	if len(names) == 0 {
		return nil
	}
	changeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if slices.Contains(names, d.Name) {
			d = tx.newDisk(vm, d.Name)
			d.NodeId, d.Node = vm.GetPlacement().GetNodeId(), vm.GetPlacement().GetNode()
		}
		return d
	})
	renewOwnVolumes(tx, vm, slices.DeleteFunc(slices.Clone(names), func(d string) bool { return !copySite(tx.State).IsLost(ownVolume(tx.State, vm, d)) }))
	tx.addEvent("DisksGivenUp", vm.Name, vm.GetPlacement().GetNode(), text.DisksGivenUp.With(strings.Join(names, ", ")))
	return nil
}

// diskOrders returns the orders for the VM's disks that one of specs uses.
func (s *State) diskOrders(vm *logv1.VM, node uint64, specs ...*logv1.VMSpec) (list []*logv1.DiskOrder) {
	for _, d := range vm.Disks {
		if slices.ContainsFunc(specs, func(spec *logv1.VMSpec) bool { return slices.Contains(vmspec.OwnDisks(spec), d.Name) }) {
			list = append(list, &logv1.DiskOrder{Name: d.Name, Uid: d.Uid, Made: hasContent(d) && d.NodeId == node})
			if !hasContent(d) {
				list[len(list)-1].TakeOver = d.TakeOver
			}
		}
	}
	return list
}

// continuedIncarnation returns the earlier incarnation whose files the VM reuses on a host, or nil.
func continuedIncarnation(vm *logv1.VM, node uint64) *logv1.Incarnation {
	p := placementOn(vm, node)
	for _, d := range vm.Disks {
		if d.Made && d.NodeId == node && d.WrittenBy != nil && !sameIncarnation(d.WrittenBy, p.Incarnation) {
			return d.WrittenBy
		}
	}
	return nil
}

// removalOf returns which files a host may delete when it removes a VM. nil means that the host must
// keep them for now.
func removalOf(vm *logv1.VM, node uint64) *logv1.Disposal {
	d := &logv1.Disposal{Uid: vm.Uid, Incarnation: placementOn(vm, node).Incarnation}
	switch {
	case vm.Deleting:
		d.All = true
	case !isStandbyOn(vm, node) && vm.Placement.UnlessRun: // no guest has written anything
		d.All = true
	case !isStandbyOn(vm, node): // the VM leaves, and its disks stay behind
	case vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_SWITCHED:
		for _, disk := range vm.Disks {
			switch {
			case disk.Missing != "": // may be the last copy
			case disk.NodeId != node && disk.Made:
				d.Disks = append(d.Disks, disk.Uid)
			case disk.NodeId != node && disk.WrittenBy != nil:
				return nil
			}
		}
	default: // partial data of a cancelled migration
		d.All = true
	}
	return d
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
	case vm == nil:
		return &logv1.Disposal{All: s.isKnownUID(f.Uid)}
	case vm.Deleting:
		return &logv1.Disposal{All: true}
	case vm.Searching, s.Unsettled(vm):
		return nil
	case sameIncarnation(placementOn(vm, node).GetIncarnation(), f.Incarnation): // the host has not received the assignment yet
		return nil
	case f.Arriving: // after a restore, this may be the last copy
		return &logv1.Disposal{All: len(missingDisks(vm)) == 0}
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
			disk.NodeId == node && disk.Uid != uid && !superseded,       // the VM has returned: its new disk needs the place
			here && disk.Made && isNewer(disk.WrittenBy, f.Incarnation): // the host's files were replaced by older ones
		case needed:
			return nil
		case disk.Uid != uid, isNewer(disk.WrittenBy, f.Incarnation):
			d.Disks = append(d.Disks, uid)
		}
	}
	return d
}

// isNewer reports whether incarnation a is later than b.
func isNewer(a, b *logv1.Incarnation) bool {
	return a.GetGeneration() > b.GetGeneration() || a.GetGeneration() == b.GetGeneration() && a.GetIndex() > b.GetIndex()
}

// isKnownUID reports whether a uid was issued within this state's history. If such a VM has no
// record, a user deleted it. Any other VM was created after the backup that the cluster was restored
// from.
func (s *State) isKnownUID(uid string) bool {
	var generation, index uint64
	if n, _ := fmt.Sscanf(uid, "%d-%d", &generation, &index); n != 2 {
		return false
	}
	return generation == s.meta.Generation || slices.ContainsFunc(s.meta.Known, func(k *logv1.KnownHistory) bool {
		return k.Generation == generation && index <= k.Revision
	})
}
