package refusals

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// vmOp has the refusals for the operations on VMs.
func (p *prediction) vmOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CreateVMOp:
		p.createVM(op)
	case *logv1.UpdateVMOp:
		p.update(op)
	case *logv1.RollbackVMOp:
		p.rollback(op)
	case *logv1.BuildVMOp:
		p.build(op)
	case *logv1.DeleteVMOp:
		p.must(text.VMNotFound, differs(op.Uid, p.VM(op.Name).GetUid()))
	case *logv1.PowerOp:
		vm := p.VM(op.Name)
		p.must(text.RestartWithoutRun, op.Restart && !op.Run)
		p.must(text.VMDeleting, vm.GetDeleting() && (op.Run || op.Container != ""))
		p.containerPower(vm, op)
		if vm != nil && op.Run {
			p.start(vm)
			p.newDisks(vm, op.NewDisks)
		}
	case *logv1.PauseOp:
		p.pause(op)
	case *logv1.MigrateVMOp:
		p.move(op)
	case *logv1.CancelMigrationOp:
		p.cancelMove(op)
	}
}

// containerPower has the refusals for a start or a stop that may concern single containers. The VM may be nil.
func (p *prediction) containerPower(vm *logv1.VM, op *logv1.PowerOp) {
	desired := newest.DesiredContainerOf(vm, op.Container)
	p.must(text.ContainerNotFound, op.Container != "" && desired == nil)
	p.must(text.VMRestoring, op.Container != "" && vm.GetRestore() != nil && !vm.Restore.Clone)
	p.must(text.PodPaused, vm.GetPaused() && desired != nil && op.Restart && !record.HasEnded(vm))
}

func (p *prediction) createVM(op *logv1.CreateVMOp) {
	p.newVM(op.Name, &logv1.VM{Deallocated: op.Stopped}, withDevices(op.Spec))
	p.resolvedSpec(op.Spec, nil)
	if op.TakeOver != nil {
		p.targetHost(op.TakeOver.Node)
		isFullTarget := func(n *logv1.Node) bool {
			return n.Name == op.TakeOver.Node && n.Host.GetFacts().GetDiskShortage() != nil
		}
		p.must(text.TakeOverOnFullHost, p.anyNode(isFullTarget))
	}
	p.must(text.ImportOfNewVM, op.TakeOver == nil && len(bootspec.Imports(op.Spec)) > 0)
}

// withDevices returns the written spec of a pod with the devices of its containers as those of the VM, and any other as it is.
func withDevices(spec *blixardv1.VMSpec) *blixardv1.VMSpec {
	if spec.GetPod() == nil {
		return spec
	}

	spec = logv1.Shallow(spec)
	for _, container := range spec.GetPod().Containers {
		spec.Volumes = append(spec.Volumes, container.Volumes...)
		spec.Shares = append(spec.Shares, container.Shares...)
		spec.Secrets = append(spec.Secrets, container.Secrets...)
		spec.Interfaces = append(spec.Interfaces, container.Interfaces...)
	}
	return spec
}

// newVM has the refusals that a creation and a clone share. blank stands for the new VM before it has its spec.
func (p *prediction) newVM(name string, blank *logv1.VM, spec *blixardv1.VMSpec) {
	existing := p.VM(name)
	p.must(text.VMExists, existing != nil && !existing.Deleting)
	p.must(text.VMStillDeleting, existing.GetDeleting())
	p.must(text.CopiesNeedHosts, p.cmd.GetCreateVm() != nil && p.lacksHosts(spec.GetCopies()))
	p.lease(spec)
	p.resources(blank, spec, p.must)
}

func (p *prediction) pause(op *logv1.PauseOp) {
	vm := p.VM(op.Name)
	p.must(text.VMDeleting, vm.GetDeleting())
	p.must(text.VMStopped, !vm.GetRun())

	p.must(text.VMMoving, isMoving(vm) && vm.Paused != op.Paused)
}

func (p *prediction) lease(spec *blixardv1.VMSpec) {
	settings := p.Meta().Settings
	p.must(text.LeaseTooShort, isLeaseTooShort(spec, settings.RenewMs))
	p.must(text.LeaseTooLong, spec.LeaseMs() > settings.MaxVmLeaseMs)
}

// isLeaseTooShort reports whether a spec names a lease of less than three renewals.
func isLeaseTooShort(spec *blixardv1.VMSpec, renewMs uint32) bool {
	return spec.LeaseMs() != 0 && spec.LeaseMs() < 3*renewMs
}

// resolvedSpec has the refusals for the files and the image of a spec. old is nil for a new VM.
func (p *prediction) resolvedSpec(spec *blixardv1.VMSpec, old *logv1.VM) {
	// The dry run before an upload can't check the files.
	creation := p.cmd.GetCreateVm()
	isBeforeUpload := creation.GetValidateOnly() && creation.BeforeUpload
	isMissing := func(file *blixardv1.ImageRef) bool { return !isBeforeUpload && p.lacksFile(file) }

	if old != nil || vmspec.NamesImages(spec) {
		p.pinnedKernel(spec.GetKernelVersion(), old)
	}
	for _, file := range record.SpecArtifacts(spec) {
		p.must(text.ArtifactMissing, isMissing(file))
	}
	for _, disk := range spec.GetBoot().GetDisks() {
		isTooSmall := disk.SizeMiB() != 0 && disk.SizeBytes < p.file(disk.Source.GetDigest()).GetDiskBytes()
		p.must(text.DiskBelowImage, isTooSmall && !isBeforeUpload)
	}

	for _, container := range bootspec.Containers(spec) {
		if image := container.Spec.GetImage(); image != nil {
			for _, file := range image.Files {
				p.must(text.ArtifactMissing, isMissing(file.Source))
			}
			p.resolvedImage(spec, image, old, container.Name)
		}
	}
}

// resolvedImage has the refusals for the image of one container.
func (p *prediction) resolvedImage(spec *blixardv1.VMSpec, image *blixardv1.ContainerImage, old *logv1.VM, container string) {
	keepsImage := record.Container(old, container).GetWrittenSpec().GetImage().GetReference() == image.Reference && !p.cmd.GetUpdateVm().GetResolveImage()
	isImage := func(a *logv1.ArtifactRecord) bool { return a.Container != nil && hasName(a, image.Reference) }
	p.must(text.ContainerMissing, !keepsImage && !newest.Any(p.Records, isImage))

	tag, _ := vmspec.ImageReference("", image.Reference)
	isUnverified := func(a *logv1.ArtifactRecord) bool { return slices.Contains(a.Container.GetUnverifiedReferences(), tag) }
	isPrivileged := vmspec.HasHostAccess(spec) || p.HasNetworkPrivilege(cmp.Or(old.GetName(), p.cmd.GetCreateVm().GetName()), spec)
	isForAdmins := p.cmd.Project != "" || old.GetProject() != "" || isPrivileged
	hasTag := func(a *logv1.ArtifactRecord) bool { return hasName(a, tag) }
	isNameOfFile := newest.Any(p.Records, isImage) && !newest.Any(p.Records, hasTag)
	p.must(text.ImageUnverified, isForAdmins && !keepsImage && (isNameOfFile || newest.Any(p.Records, isUnverified)))

	keepsKernel := bootspec.HasPrograms(old.GetSpec().GetBoot())
	p.must(text.GuestKernelMissing, !keepsKernel && len(p.kernels()) == 0)
}

// resources has the refusals for the secrets, volumes and interfaces that a spec gives a VM.
func (p *prediction) resources(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	for _, m := range spec.GetSecrets() {
		p.must(text.SpecSecretNotFound, newest.Named[*logv1.Secret](p.Records, m.Secret) == nil)
	}
	p.mounts(vm, spec, rule)
	p.interfaces(vm, spec, rule)
}

func (p *prediction) mounts(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	requiredHosts := map[uint64]bool{}
	for _, mount := range spec.GetVolumes() {
		volume := p.Volume(mount.Volume)
		rule(text.SpecVolumeNotFound, volume == nil)
		rule(text.VolumeDeleting, volume.IsDeleting())
		rule(text.VolumeLost, isLost(volume))
		rule(text.VolumeWritten, p.isTaken(volume, vm, mount.ReadOnly))

		writesCopies := volume.GetReplication() != nil && !mount.ReadOnly
		rule(text.CopiesUnsupported, writesCopies && lacksCopies(spec))

		// A volume with copies can follow its writer to another host.
		if volume.GetNodeId() != 0 && !writesCopies {
			requiredHosts[volume.NodeId] = true
		}
	}
	rule(text.VolumesApart, len(requiredHosts) > 1)
}

// isTaken reports whether another VM keeps vm from a volume. Stopped VMs don't count (docs/spec/volumes.md).
func (p *prediction) isTaken(volume *logv1.ClusterVolume, vm *logv1.VM, readOnly bool) bool {
	revertsOrMoves := func(holder *logv1.VM) bool {
		return holder.Uid != vm.Uid && (holder.Restore != nil || isMoving(holder))
	}
	if p.anyHolder(volume, revertsOrMoves) {
		return true
	}
	if vm.Deallocated {
		return false
	}

	conflicts := func(hold *logv1.VolumeHold) bool {
		bothOnlyRead := hold.ReadOnly && readOnly
		return hold.Uid == volume.GetUid() && !bothOnlyRead
	}
	return p.anyVM(func(other *logv1.VM) bool {
		return other.Uid != vm.Uid && !other.Deallocated && slices.ContainsFunc(other.Volumes, conflicts)
	})
}

// allocated returns a copy of a VM as it would be after a start.
func allocated(vm *logv1.VM) *logv1.VM {
	vm = logv1.Shallow(vm)
	vm.Deallocated = false
	return vm
}

// start has the refusals for a VM that must get its resources back.
func (p *prediction) start(vm *logv1.VM) {
	if !vm.GetDeallocated() {
		return
	}

	started := allocated(vm)
	for _, hold := range vm.Volumes {
		volume := p.Volume(hold.Volume)
		p.must(text.VolumeWritten, p.isTaken(volume, started, hold.ReadOnly))
	}
	p.isStart = true
	p.interfaces(started, vm.Spec, ignore)

	host := p.Node(vm.Placement.GetNodeId())
	if host == nil {
		return
	}
	p.must(text.StartDoesNotFit, !p.hasFree(host, vm.Spec, nil))
}

// newDisks has the refusals for a start that must name exactly the missing disks of a VM.
func (p *prediction) newDisks(vm *logv1.VM, names []string) {
	// The next placement of such a VM replaces its lost disks anyway.
	getsNewDisks := vm.Placement == nil && allowsNewDisks(vm)

	var missing []string
	for _, hold := range vm.Volumes {
		if hold.OwnDisk == "" || hold.Leaving || getsNewDisks {
			continue
		}

		volume := p.Volume(hold.Volume)
		hasCopy := slices.ContainsFunc(volume.Copies, func(c *logv1.VolumeCopy) bool { return c.GetMirror().IsInSync() })
		if isLost(volume) && !hasCopy {
			missing = append(missing, volume.Disk)
			p.must(text.StartWithoutDisk, !slices.Contains(names, volume.Disk))

			// The host may have the file again, and start the VM with it.
			isAssignedThere := vm.Placement != nil && !vm.Deallocated && vm.Placement.NodeId == volume.NodeId
			mayOpen := isAssignedThere && !p.Node(volume.NodeId).GetLost()
			p.must(text.DiskMayReturn, mayOpen && slices.Contains(names, volume.Disk))
		}
	}

	for _, name := range names {
		p.must(text.DiskNotMissing, !slices.Contains(missing, name))
	}
}

func allowsNewDisks(vm *logv1.VM) bool {
	return vm.GetSpec().GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
}

// targetHost returns the node with a name, or nil, and has the refusals for one that is not a host.
func (p *prediction) targetHost(name string) *logv1.Node {
	n := p.node(name)
	p.must(text.TargetNotHost, n != nil && n.Host == nil)
	return n
}
