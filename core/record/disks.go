package record

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file has the rules for the disks that belong to one VM: whether they tie it to its host, what a
// report or a move changes, and which files a host may delete. Functions that change a VM need a copy of its record.

// DiskHasContent reports whether a VM has written a disk. After a live migration, a disk counts as made
// only when the new host has reported it.
func DiskHasContent(d *logv1.VMDisk) bool { return d.Made || d.WrittenBy != nil }

// IsDiskTiedToHost reports whether a disk has or may have content, or gets it from a directory of its host.
func IsDiskTiedToHost(d *logv1.VMDisk) bool {
	return DiskHasContent(d) || d.TakeOver != "" || d.Awaited
}

// AwaitUnreportedDisks ties a VM to its lost host if the VM has begun to wait only after its release. The guest may
// have written disks that this host never reported. old is the VM with its previous spec, or nil.
func AwaitUnreportedDisks(vm, old *logv1.VM) {
	if vm.Placement == nil && old != nil && !WaitsForHost(old) && WaitsForHost(vm) {
		ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
			d.Awaited = d.Awaited || d.NodeId != 0 && !IsDiskTiedToHost(d)
			return d
		})
	}
}

// HoldsData reports whether a VM may have written data to its host, under its current spec or an
// earlier one.
func HoldsData(vm *logv1.VM) bool {
	return vmspec.KeepsData(vm.Spec) || slices.ContainsFunc(vm.Disks, DiskHasContent)
}

// WaitsForHost reports whether a VM stays on its host when the host is lost. If on_host_loss is not
// set, a VM stays if it holds data that no other host has.
func WaitsForHost(vm *logv1.VM) bool {
	if how := vm.Spec.GetOnHostLoss(); how != blixardv1.OnHostLoss_ON_HOST_LOSS_UNSPECIFIED {
		return how == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT
	}
	return HoldsData(vm) && len(vm.CopyNodes) == 0
}

// StaysWithData reports whether a VM has disks that it would lack on another host.
func StaysWithData(vm *logv1.VM) bool { return WaitsForHost(vm) && HoldsData(vm) }

func FindDisk(vm *logv1.VM, name string) *logv1.VMDisk {
	for _, d := range vm.GetDisks() {
		if d.Name == name {
			return d
		}
	}
	return nil
}

// ChangeDisks replaces each disk record of vm with the result of f, which gets a copy.
func ChangeDisks(vm *logv1.VM, f func(*logv1.VMDisk) *logv1.VMDisk) {
	disks := make([]*logv1.VMDisk, 0, len(vm.Disks))
	for _, d := range vm.Disks {
		disks = append(disks, f(logv1.Clone(d)))
	}
	vm.Disks = disks
}

// LoseDisks marks the disks of vm on a permanently lost host as missing. Unreported disks are
// included, because they may have been written too.
func LoseDisks(vm *logv1.VM, node *logv1.Node) {
	ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if d.NodeId == node.Id {
			d.Made, d.Missing = true, text.HostLostPermanently.With(node.Name)
		}
		return d
	})
}

// MoveDisks records that a VM's disks are on its new host after a live migration. The old host
// keeps its copies until the new one has reported the disks. A disk that the spec does not
// name has stayed behind.
func MoveDisks(vm *logv1.VM, from *logv1.Node) {
	names, p := vmspec.OwnDisks(vm.Spec), vm.Placement
	ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		switch {
		case slices.Contains(names, d.Name):
			d.NodeId, d.Node, d.WrittenBy, d.Made = p.NodeId, p.Node, p.Incarnation, false
		case d.Made && d.Missing == "":
			d.Missing = text.DiskStayed.With(from.Name)
		}
		return d
	})
}

// ReportChangesDisk reports whether an observation changes the record of a disk.
func ReportChangesDisk(vm *logv1.VM, d *logv1.VMDisk, o *logv1.Observation) bool {
	if slices.Contains(o.Disks, d.Uid) {
		return !d.Made || IsFirstRun(d, o) || d.Missing != "" && !vm.Searching || !SameIncarnation(d.WrittenBy, vm.Placement.Incarnation)
	}
	return slices.Contains(o.MissingDisks, d.Uid) && d.Missing == ""
}

// IsFirstRun reports whether an observation is the first to show that a guest has run with a disk
// that replaces another. The files of a VM also exist after a start that has failed.
func IsFirstRun(d *logv1.VMDisk, o *logv1.Observation) bool {
	ran := o.Phase == logv1.Phase_PHASE_RUNNING || o.Phase == logv1.Phase_PHASE_PAUSED || o.Finished && !o.NeverRun
	return d.Replaces != "" && !d.Started && ran
}

// MissingDisks returns the disks that a VM needs for its next start and that are missing.
func MissingDisks(vm *logv1.VM) (list []*logv1.VMDisk) {
	if !slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.Missing != "" }) {
		return nil
	}
	for _, name := range vmspec.OwnDisks(vmspec.WithoutOwnMounts(vm.Spec)) {
		if d := FindDisk(vm, name); d.GetMissing() != "" {
			list = append(list, d)
		}
	}
	return list
}

// DiskStaysMissing reports whether a VM that waits for its disks can do without a missing one, because only an earlier spec has it.
func DiskStaysMissing(vm *logv1.VM, d *logv1.VMDisk) bool {
	return d.Missing != "" && !vm.Searching && WaitsForHost(vm) && !slices.Contains(vmspec.OwnDisks(vm.Spec), d.Name)
}

// IsDiskExpectedOn reports whether a host must not create a disk: it has the file, or it runs the VM and must report the disk as missing.
func IsDiskExpectedOn(vm *logv1.VM, d *logv1.VMDisk, node uint64) bool {
	return DiskHasContent(d) && (d.NodeId == node || d.Missing != "" && vm.Placement.GetNodeId() == node)
}

// MissingDisksAdvice returns the remedy for a VM with missing disks.
func MissingDisksAdvice(vm *logv1.VM, missing []*logv1.VMDisk) string {
	var names []string
	for _, d := range missing {
		names = append(names, d.Name)
	}
	return text.DiskChoices.With(vm.Name, strings.Join(names, ","))
}

// ContinuedIncarnation returns the earlier incarnation whose files the VM reuses on a host, or nil.
func ContinuedIncarnation(vm *logv1.VM, node uint64) *logv1.Incarnation {
	p := PlacementOn(vm, node)
	for _, d := range vm.Disks {
		if d.NodeId == node && d.WrittenBy != nil && !SameIncarnation(d.WrittenBy, p.Incarnation) {
			return d.WrittenBy
		}
	}
	if slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return d.Awaited && !DiskHasContent(d) && d.NodeId == node }) {
		return &logv1.Incarnation{} // any that has the disk
	}
	return nil
}

// DisposalOf returns which files a host may delete when it removes a VM. nil means that the host must
// keep them for now.
func DisposalOf(vm *logv1.VM, node uint64) *logv1.Disposal {
	d := &logv1.Disposal{Uid: vm.Uid, Incarnation: PlacementOn(vm, node).Incarnation}
	switch {
	case vm.Deleting:
		d.All = !vm.KeepDisks
	case !IsStandbyOn(vm, node) && vm.Placement.UnlessRun: // no guest has written anything
		d.All = true
	case !IsStandbyOn(vm, node): // the VM leaves, and its disks are orphaned
	case vm.Migration.State == logv1.MigrationState_MIGRATION_STATE_SWITCHED:
		for _, disk := range vm.Disks {
			switch {
			case disk.Missing != "": // may be the last copy
			case disk.NodeId != node && disk.Made:
				d.Disks = append(d.Disks, disk.Uid)
			case vm.Placement.GetIncarnation().GetIndex() != vm.Migration.Id: // the target was lost, and this host may have to take the VM
			case disk.NodeId != node && disk.WrittenBy != nil:
				return nil
			}
		}
	default: // partial data of a cancelled migration
		d.All = true
	}
	return d
}

// DisksMoveOffline reports whether an offline move of a VM copies its disks.
func DisksMoveOffline(vm *logv1.VM) bool {
	return vmspec.NixBuilt(vm.Spec) && len(vm.Volumes) == 0 && StaysWithData(vm)
}

// WhyDisksStay returns why a copy of its directory is not enough for a VM on another host, and what to do.
func WhyDisksStay(vm *logv1.VM) (why, advice string) {
	if paths := bootspec.HostPaths(vm.Spec); len(paths) > 0 {
		return text.UsesHostPath.With(paths[0]), text.CreateElsewhereAndCopy.With()
	}
	names := vmspec.OwnDisks(vm.Spec)
	switch {
	case len(vm.Placement.GetDevices()) > 0:
		return text.DevicesStay.With(vm.Placement.Node), text.CreateElsewhereAndCopy.With()
	case vm.Runner == nil || vm.Fresh:
		return text.IsBeingBuilt.With(), text.WaitForBuild.With(vm.Name)
	case vm.Runner.SharesHost:
		return text.SharesStay.With(vm.Placement.GetNode()), text.CreateElsewhereAndCopy.With()
	case len(names) < len(vm.Disks): // the disk of an earlier spec would be missing after a rollback
		return text.DisksOnHost.With(vm.Placement.GetNode()), text.CreateElsewhereAndCopy.With()
	}
	for _, d := range vm.Disks {
		if !d.Made || d.Missing != "" {
			return text.DiskNotReady.With(d.Name), text.WaitUntilRunning.With()
		}
	}
	return "", ""
}

// OfflineMoveAdvice returns advice on moving a VM that can't migrate live.
func OfflineMoveAdvice(vm *logv1.VM) string {
	switch why, _ := WhyDisksStay(vm); {
	case !StaysWithData(vm), DisksMoveOffline(vm) && why == "":
		return text.MoveOffline.With(vm.Name)
	case vm.Spec.GetBoot() != nil:
		return text.CopyByBackup.With(vm.Name)
	}
	return text.CreateElsewhereAndCopy.With()
}

// VolumeOwner returns the uid of the VM whose own disk a volume holds, according to its name.
func VolumeOwner(r *logv1.VolumeReport) string {
	return r.GetName()[strings.LastIndexByte(r.GetName(), '.')+1:]
}

// DiskReplacedBy returns the disk of a VM whose data a guest has since written in a reported volume, or nil. The VM may be nil.
func DiskReplacedBy(vm *logv1.VM, r *logv1.VolumeReport) *logv1.VMDisk {
	disk, isOwn := strings.CutPrefix(strings.TrimSuffix(r.GetName(), "."+vm.GetUid()), vm.GetName()+".")
	if label := r.GetReplication().GetLabel(); vm == nil || !isOwn || r.Absent || label.GetSession() == nil && label.GetWrote() == nil {
		return nil
	}
	if vmspec.OwnMount(vm.Spec, disk) != nil {
		return nil
	}
	return FindDisk(vm, vmspec.SourceOfOwn(vm.Spec, &blixardv1.VolumeMount{Disk: disk}))
}
