package refusals

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// changedVM returns the VM whose spec a request changes, or nil, and has the refusals that all such requests share.
func (p *prediction) changedVM(name string) *logv1.VM {
	vm := p.VM(name)
	p.must(text.VMRestoring, vm.GetRestore() != nil)
	p.must(text.VMDeleting, vm.GetDeleting())
	p.must(text.BusyMoving, isMoving(vm))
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
	if i >= 0 {
		becomesTemporary := history[i].Spec.DeleteAfterEnd && !vm.GetSpec().GetDeleteAfterEnd()
		p.must(text.RollbackWouldDelete, becomesTemporary && (!vm.GetRun() || record.HasFinished(vm)))
		p.lease(history[i].Spec)
		p.replacedSpec(vm, history[i].Spec)
	}
}

func (p *prediction) build(op *logv1.BuildVMOp) {
	vm := p.changedVM(op.Name)
	spec := vm.GetSpec()
	p.must(text.NotBuiltByNix, spec.GetNixos() == nil && spec.GetFlake() == nil)
	p.must(text.ClosureNotRebuilt, op.Refresh && spec.GetFlake().GetClosure() != nil)
	if vm != nil && op.Refresh {
		p.replacedSpec(vm, spec)
	}
}

// replacedSpec has the refusals for the next spec of a VM.
func (p *prediction) replacedSpec(vm *logv1.VM, spec *blixardv1.VMSpec) {
	// A spec that equals the present one passes most checks, so they are required only for a spec that certainly differs.
	changesCopies := spec.GetCopies() > 1 && spec.Copies != vm.Spec.Copies
	changesCPUShares := spec.GetCpuShares() != vm.Spec.CpuShares
	rule := p.may
	if changesCopies || changesCPUShares {
		rule = p.must
	}

	p.resources(vm, spec, rule)
	p.takenAway(vm, spec)
	p.earlierDisks(vm, spec)
	rule(text.CopiesNeedHosts, spec.GetCopies() > vm.Spec.Copies && p.lacksHosts(spec.Copies))
	p.specDuringMove(vm, spec, rule)
	p.specOnHost(vm, spec)

	hasUnusableDisk := p.anyVolume(func(volume *logv1.ClusterVolume) bool {
		return volume.Owner == vm.Uid && (isLost(volume) || volume.TakeOver != "")
	})
	hasDeletedDisk := p.anyVolume(func(volume *logv1.ClusterVolume) bool { return volume.Owner == vm.Uid && volume.Deleting })
	p.may(text.CopiesNeedDisks, hasUnusableDisk)
	p.may(text.VolumeDeleting, hasDeletedDisk)
	p.may(text.NotEnoughDisk, vm.Placement != nil || len(vm.Volumes) > 0)

	if vm.Run && vm.Deallocated { // another restart policy starts a VM that has finished
		p.may(text.StartDoesNotFit, vm.Placement != nil)
		p.resources(allocated(vm), spec, p.may)
	}
	if vmspec.NamesImages(vm.WrittenSpec) { // the VM keeps the volumes of its images
		mounts := slices.Concat(spec.GetVolumes(), vm.Spec.Volumes)
		for _, earlier := range p.History(vm.Name) {
			mounts = append(mounts, earlier.Spec.Volumes...)
		}
		p.mounts(allocated(vm), &blixardv1.VMSpec{Volumes: mounts}, p.may)
	}
}

// specDuringMove has the refusals for a spec that would tie a VM to a host while it moves or leaves.
func (p *prediction) specDuringMove(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	hasSecondHost := vm.Migration.GetOther() != nil
	mayHaveVolumes := len(vm.Volumes) > 0 || spec.GetCopies() > 1 || vmspec.NamesImages(spec)
	rule(text.VolumesWhileMoving, hasSecondHost && vm.Placement != nil && len(spec.GetVolumes()) > 0)
	p.may(text.VolumesWhileMoving, hasSecondHost && mayHaveVolumes)

	isLeaving := vm.Placement.GetLeaving()
	rule(text.WaitWhileLeaving, isLeaving && spec.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT)
	p.may(text.WaitWhileLeaving, isLeaving && p.mayWaitForHost(vm, spec))
	p.may(text.OneCopyWhileLeaving, p.holdsVolumeOfLeavingVM(vm))
}

// mayWaitForHost reports whether the next spec of a VM may keep it on its host.
func (p *prediction) mayWaitForHost(vm *logv1.VM, spec *blixardv1.VMSpec) bool {
	if spec.GetOnHostLoss() != blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE || len(vmspec.DataPaths(spec, nil)) > 0 {
		return true
	}

	// The unnamed volumes of an image keep a VM on its host in spite of replace (docs/spec/images.md).
	return slices.ContainsFunc(bootspec.Members(spec), func(member bootspec.Member) bool { return p.mayGetVolumes(vm, member.Spec.GetImage()) })
}

// mayGetVolumes reports whether a VM may have unnamed volumes with an image, which may be nil.
func (p *prediction) mayGetVolumes(vm *logv1.VM, image *blixardv1.ContainerImage) bool {
	if image == nil {
		return false
	}
	declaresVolumes := func(a *logv1.ArtifactRecord) bool {
		return len(a.Container.GetVolumes()) > 0 && hasName(a, image.Reference)
	}
	return len(vm.Spec.Volumes) > 0 || len(image.Volumes) > 0 || newest.Any(p.Records, declaresVolumes)
}

// mayReattach reports whether a spec may give a VM an unnamed volume of an earlier spec.
// The request does not name that volume, because an update finds it by its path (docs/spec/images.md).
func (p *prediction) mayReattach(vm *logv1.VM, spec *blixardv1.VMSpec, volume string) bool {
	return slices.ContainsFunc(bootspec.Members(spec), func(member bootspec.Member) bool {
		isWanted := func(m *blixardv1.VolumeMount) bool {
			return m.Volume == volume && p.mayDeclarePath(vm, member, m.MountPoint)
		}

		return p.anyEarlier(vm, func(g *logv1.Generation) bool {
			earlier := record.Member(&logv1.VM{Spec: g.Spec, WrittenSpec: g.WrittenSpec}, member.Name)
			return earlier != nil && slices.ContainsFunc(record.ImageMounts(earlier), isWanted)
		})
	})
}

// mayDeclarePath reports whether a member of the next spec of a VM may ask for an unnamed volume at a path.
func (p *prediction) mayDeclarePath(vm *logv1.VM, member bootspec.Member, path string) bool {
	image := member.Spec.GetImage()
	if image == nil {
		return false
	}

	// The member can keep its present image although the reference names another one by now.
	present := record.ImageOf(vmspec.MemberSpec(vm.Spec, member.Name))
	return newest.Any(p.Records, func(a *logv1.ArtifactRecord) bool {
		mayBeUsed := a.Container != nil && (a.Digest == present || hasName(a, image.Reference))
		return mayBeUsed && slices.Contains(vmspec.VolumePaths(a.Container, image.Volumes...), path)
	})
}

// specOnHost has the refusals for a spec that can't run where its VM is placed.
func (p *prediction) specOnHost(vm *logv1.VM, spec *blixardv1.VMSpec) {
	if host := p.Node(vm.Placement.GetNodeId()); host != nil {
		grows := !vm.Deallocated && spec.GetFlake() == nil && spec.MemoryMiB() > vm.Spec.MemoryMiB()
		p.must(text.UpdateDoesNotFit, grows && p.cannotFit(host, spec, vm.Placement))
		p.may(text.UpdateDoesNotFit, !p.surelyFits(host, spec, vm.Placement))
	}

	isPlaced := vm.Placement != nil
	p.may(text.NetworkBeforeConfirmation, isPlaced && p.isUnconfirmed() && len(spec.NetworkInterfaces()) > 0)
	p.may(text.VolumeStillSearched, isPlaced && p.needsVolume(vm, spec, func(v *logv1.ClusterVolume) bool { return v.Search != nil }))
	p.may(text.VolumeStillUnfilled, isPlaced && p.needsVolume(vm, spec, func(v *logv1.ClusterVolume) bool { return v.Fill != nil }))
}

// takenAway has the refusal for a spec that lacks a disk or a secret of a running VM. The checker of updates requires it.
func (p *prediction) takenAway(vm *logv1.VM, spec *blixardv1.VMSpec) {
	asksForRestart := p.cmd.GetUpdateVm().GetRestart() || p.cmd.GetRollbackVm().GetRestart()
	restarts := asksForRestart || spec.GetOnUpdate() == blixardv1.OnUpdate_ON_UPDATE_RESTART
	if restarts || !newest.IsStarted(vm) {
		p.may(text.ChangeNeedsRestart, false)
		return
	}

	p.may(text.ContainerNeedsRestart, bootspec.IsPod(vm.Spec))
	takesFromGuest := p.anyEarlier(vm, func(g *logv1.Generation) bool {
		return g.SpecGeneration == vm.Status.GetSpecGeneration() && newest.TakesAway(g.Spec, spec)
	})
	p.may(text.ChangeNeedsRestart, takesFromGuest || newest.TakesAway(vm.Spec, spec))
}

// earlierDisks has the refusals for the own disks in the next spec of a VM.
func (p *prediction) earlierDisks(vm *logv1.VM, spec *blixardv1.VMSpec) {
	wouldBeHidden := func(v *logv1.ClusterVolume) bool {
		isInUse := v.Owner == vm.Uid && !v.Deleting && !v.Replaced
		hasData := v.Status.GetMade() || v.Fill != nil
		return isInUse && hasData && vmspec.MayKeepInDirectory(spec, v.Disk)
	}
	p.must(text.ImageWouldBeHidden, spec.GetFlake() != nil && p.anyVolume(wouldBeHidden))

	isRollback := p.cmd.GetRollbackVm() != nil
	hasLeftShares := p.anyEarlier(vm, func(g *logv1.Generation) bool {
		return g.ShareNodeId != 0 && g.ShareNodeId != vm.Placement.GetNodeId()
	})
	p.may(text.RollbackWithoutShare, isRollback && hasLeftShares)

	for _, disk := range bootspec.OwnDisks(spec) {
		if bootspec.HasOwnDisk(vm.Spec, disk.Name) {
			continue
		}

		volume := p.Volume(vmspec.OwnVolumeName(vm, disk.Name))
		p.may(text.RollbackWithoutDisk, isRollback && volume == nil)
		p.may(text.EarlierDiskLost, isLost(volume) || volume.GetSearch() != nil)
		p.may(text.EarlierDiskElsewhere, volume.GetNodeId() != 0 && volume.NodeId != vm.Placement.GetNodeId())
	}
}
