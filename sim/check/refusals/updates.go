package refusals

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// takenAway has the refusal for a spec that lacks a disk or a secret of a running VM. The checker of updates requires it.
func (p *prediction) takenAway(vm *logv1.VM, spec *blixardv1.VMSpec) {
	restarts := p.cmd.GetUpdateVm().GetRestart() || p.cmd.GetRollbackVm().GetRestart() || spec.GetOnUpdate() == blixardv1.OnUpdate_ON_UPDATE_RESTART
	takesFromGuest := slices.ContainsFunc(p.History(vm.Name), func(g *logv1.Generation) bool {
		return g.SpecGeneration == vm.Status.GetSpecGeneration() && newest.TakesAway(g.Spec, spec)
	})
	p.may(text.ChangeNeedsRestart, newest.IsStarted(vm) && !restarts && (takesFromGuest || newest.TakesAway(vm.Spec, spec)))
}

// earlierDisks has the refusals for the own disks in the next spec of a VM.
func (p *prediction) earlierDisks(vm *logv1.VM, spec *blixardv1.VMSpec) {
	p.must(text.ImageWouldBeHidden, spec.GetFlake() != nil && newest.Any(p.Records, func(v *logv1.ClusterVolume) bool {
		isInUse := v.Owner == vm.Uid && !v.Deleting && !v.Replaced
		return isInUse && v.Status.GetMade() && vmspec.MayKeepInDirectory(spec, v.Disk)
	}))

	hasLeftShares := slices.ContainsFunc(p.History(vm.Name), func(g *logv1.Generation) bool {
		return g.ShareNodeId != 0 && g.ShareNodeId != vm.Placement.GetNodeId()
	})
	p.may(text.RollbackWithoutShare, hasLeftShares && p.cmd.GetRollbackVm() != nil)

	for _, disk := range bootspec.OwnDisks(spec) {
		if bootspec.HasOwnDisk(vm.Spec, disk.Name) {
			continue
		}

		v := p.Volume(vmspec.OwnVolumeName(vm, disk.Name))
		p.may(text.RollbackWithoutDisk, v == nil && p.cmd.GetRollbackVm() != nil)
		p.may(text.EarlierDiskLost, isLost(v) || v.GetSearch() != nil)
		p.may(text.EarlierDiskElsewhere, v.GetNodeId() != 0 && v.NodeId != vm.Placement.GetNodeId())
	}
}

// setCopies has the refusals for the number of copies of a volume, which also applies to the other volumes of its writer.
func (p *prediction) setCopies(op *logv1.SetCopiesOp) {
	v := p.changedVolume(op.Name)
	had := max(v.GetSpec().GetCopies(), 1)
	count := max(op.Copies, 1)
	hasWriter := func(matches func(*logv1.VM) bool) bool {
		writes := func(h *logv1.VolumeHold) bool { return h.Uid == v.GetUid() && !h.ReadOnly }
		return newest.Any(p.Records, func(vm *logv1.VM) bool { return slices.ContainsFunc(vm.Volumes, writes) && matches(vm) })
	}
	hasIdleLayer := func(vm *logv1.VM) bool {
		return slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return p.Volume(h.Volume).GetIdle() })
	}

	p.must(text.VolumeMoving, isArriving(v) && count != had)
	p.may(text.VolumeMoving, hasWriter(hasOpenMove))
	p.must(text.CopiesNeedHosts, count > had && p.lacksHosts(count))
	p.may(text.CopiesBelowSpec, count < had && hasWriter(func(vm *logv1.VM) bool { return vm.Spec.Copies > count }))
	p.may(text.NotEnoughDisk, count > 1 && hasWriter(hasIdleLayer)) // an idle writable layer reserves space again
	p.may(text.CopiesUnsupported, count > 1 && p.isHeld(v))
	p.must(text.CopiesUnsupported, count > had && hasWriter(func(vm *logv1.VM) bool { return !vm.Deallocated && lacksCopies(vm.Spec) }))
}
