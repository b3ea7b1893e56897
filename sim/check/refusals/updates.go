package refusals

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// changedVM returns the VM whose spec a request changes, or nil, and has the refusals that all such requests share.
func (p *prediction) changedVM(name string) *logv1.VM {
	vm := p.VM(name)
	p.must(text.VMRestoring, vm.GetRestore() != nil)
	p.must(text.VMDeleting, vm.GetDeleting())
	p.must(text.VMMoving, isMoving(vm))
	return vm
}

func (p *prediction) update(op *logv1.UpdateVMOp) {
	vm := p.changedVM(op.Name)
	if vm == nil {
		return
	}

	spec := op.Spec
	if op.Merge {
		merged, replaces, err := vmspec.Merge(vm.WrittenSpec, spec, op.Fields)
		if err != nil { // the request is invalid
			return
		}
		spec = merged
		p.must(text.RevisionMissing, replaces && p.cmd.IfRevision == 0)
	}

	p.must(text.VMRecreated, differs(op.Uid, vm.Uid))
	p.must(text.VMSpecChanged, differs(op.SpecGeneration, vm.SpecGeneration))
	p.lease(spec)
	p.resolvedSpec(spec, vm)
	p.replacedSpec(vm, withDevices(spec))
	p.imports(vm, spec, op.ReuseOriginals)
}

func (p *prediction) rollback(op *logv1.RollbackVMOp) {
	history := p.History(op.Name)
	i := len(history) - 1
	if op.SpecGeneration != 0 {
		i = slices.IndexFunc(history, func(g *logv1.Generation) bool { return g.SpecGeneration == op.SpecGeneration })
	}
	p.must(text.NoEarlierSpec, len(history) == 0)
	p.must(text.GenerationNotFound, len(history) > 0 && i < 0)

	vm := p.changedVM(op.Name)
	if i < 0 {
		return
	}
	becomesTemporary := history[i].Spec.DeleteAfterEnd && !vm.GetSpec().GetDeleteAfterEnd()
	p.must(text.RollbackWouldDelete, becomesTemporary && (!vm.GetRun() || record.HasFinished(vm)))

	earlier := history[i]
	if vm != nil {
		earlier = vmspec.WithDataPoliciesOf(earlier, vm)
	}
	p.must(text.DiskIsPersistent, false) // a rollback drops replace instead
	p.lease(earlier.Spec)
	p.replacedSpec(vm, earlier.Spec)
	p.imports(vm, earlier.Spec, op.ReuseOriginals)
}

func (p *prediction) build(op *logv1.BuildVMOp) {
	vm := p.changedVM(op.Name)
	spec := vm.GetSpec()
	p.must(text.NotBuiltByNix, spec.GetNixos() == nil && spec.GetFlake() == nil)
	p.must(text.FlakeNotRefreshed, op.Refresh && spec.GetFlake() != nil)
	if vm != nil && op.Refresh {
		p.replacedSpec(vm, spec)
	}
}

// replacedSpec has the refusals for the next spec of a VM.
func (p *prediction) replacedSpec(vm *logv1.VM, spec *blixardv1.VMSpec) {
	// A spec that equals the present one passes most checks, so they are required only for a spec that certainly differs.
	changesCopyCount := spec.GetCopies() > 1 && spec.Copies != vm.Spec.Copies
	changesCPUShares := spec.GetCpuShares() != vm.Spec.CpuShares
	rule := ignore
	if changesCopyCount || changesCPUShares {
		rule = p.must
	}

	p.resources(vm, spec, rule)
	p.earlierDisks(vm, spec)
	rule(text.CopiesNeedHosts, spec.GetCopies() > vm.Spec.Copies && p.lacksHosts(spec.Copies))
	p.specDuringMove(vm, spec, rule)
	p.specOnHost(vm, spec)
}

// specDuringMove has the refusals for a spec that would tie a VM to a host while it moves or leaves.
func (p *prediction) specDuringMove(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	hasSecondHost := vm.Migration.GetOther() != nil
	rule(text.VMMoveIsEnding, hasSecondHost && vm.Placement != nil && len(spec.GetVolumes()) > 0)

	isLeaving := vm.Placement.GetLeaving()
	rule(text.VMLeaving, isLeaving && spec.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT)
}

// specOnHost has the refusals for a spec that can't run where its VM is placed.
func (p *prediction) specOnHost(vm *logv1.VM, spec *blixardv1.VMSpec) {
	if host := p.Node(vm.Placement.GetNodeId()); host != nil {
		grows := !vm.Deallocated && spec.GetFlake() == nil && spec.MemoryMiB() > vm.Spec.MemoryMiB()
		p.must(text.UpdateDoesNotFit, grows && p.cannotFit(host, spec, vm.Placement))
	}
}

// earlierDisks has the refusals for the own disks in the next spec of a VM.
func (p *prediction) earlierDisks(vm *logv1.VM, spec *blixardv1.VMSpec) {
	wouldBeHidden := func(v *logv1.ClusterVolume) bool {
		isInUse := v.Owner == vm.Uid && !v.IsDeleting() && !v.IsReplaced()
		hasData := v.IsCreated() || v.GetPending().GetPopulateFrom() != nil
		return isInUse && hasData && vmspec.MayKeepInDirectory(spec, v.Disk)
	}
	p.must(text.ImageWouldBeHidden, spec.GetFlake() != nil && p.anyVolume(wouldBeHidden))

	isNewScratch := func(image string) bool {
		return slices.Contains(spec.GetScratchVolumes(), image) && !slices.Contains(vm.Spec.ScratchVolumes, image)
	}
	losesData := p.anyVolume(func(v *logv1.ClusterVolume) bool {
		return v.Owner == vm.Uid && v.IsCreated() && !v.IsReplaced() && isNewScratch(v.Disk)
	})

	// No rule describes the other places in which the image of a new scratch volume may have data.
	if losesData || !slices.ContainsFunc(spec.GetScratchVolumes(), isNewScratch) {
		p.must(text.DiskIsNotScratch, losesData)
	}
}
