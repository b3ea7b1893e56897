package refusals

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/copies"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world/newest"
)

func (p *prediction) vmOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CreateVMOp:
		p.newVM(op.Name, op.Spec, op.Stopped)
		p.resolvedSpec(op.Spec, nil, op.ValidateOnly && op.BeforeUpload)
		if op.TakeOver != nil {
			host := p.targetHost(op.TakeOver.Node)
			p.may(text.NotEnoughDisk, op.Spec.GetFlake().GetConfig().DiskMiB() > freeMiB(host))
		}
	case *logv1.UpdateVMOp:
		p.update(op)
	case *logv1.RollbackVMOp:
		history := p.History(op.Name)
		i := len(history) - 1
		if op.SpecGeneration != 0 {
			i = slices.IndexFunc(history, func(g *logv1.Generation) bool { return g.SpecGeneration == op.SpecGeneration })
		}
		p.must(text.NoEarlierSpec, len(history) == 0)
		p.must(text.GenerationNotFound, len(history) > 0 && i < 0)
		if vm := p.changedVM(op.Name); i >= 0 {
			p.lease(history[i].Spec)
			p.replacedSpec(vm, history[i].Spec)
		}
	case *logv1.BuildVMOp:
		vm := p.changedVM(op.Name)
		p.must(text.NotBuiltByNix, vm.GetSpec().GetNixos() == nil && vm.GetSpec().GetFlake() == nil)
		p.must(text.ClosureNotRebuilt, op.Refresh && vm.GetSpec().GetFlake().GetClosure() != nil)
		if vm != nil && op.Refresh {
			p.replacedSpec(vm, vm.Spec)
		}
	case *logv1.DeleteVMOp:
		p.must(text.VMNotFound, differs(op.Uid, p.VM(op.Name).GetUid()))
	case *logv1.PowerOp:
		vm := p.VM(op.Name)
		p.must(text.VMDeleting, vm.GetDeleting())
		if vm != nil && op.Run {
			p.start(vm)
			p.newDisks(vm, op.NewDisks)
		}
	case *logv1.PauseOp:
		vm := p.VM(op.Name)
		p.must(text.VMDeleting, vm.GetDeleting())
		p.must(text.VMStopped, !vm.GetRun())
		p.must(text.PausedForBackup, op.Paused && vm.GetPauseSession() != 0 && differs(p.cmd.Session, vm.PauseSession))
		p.must(text.BusyMoving, isMoving(vm) && vm.Paused != op.Paused)
		p.may(text.CannotPause, op.Paused && !vm.GetPaused())
	case *logv1.MigrateVMOp:
		p.move(op)
	case *logv1.CancelMigrationOp:
		m := p.VM(op.Name).GetMigration()
		p.must(text.MoveEnded, differs(op.Id, m.GetId()))
		p.must(text.MoveTooLateOffline, m.GetState() == logv1.MigrationState_MIGRATION_STATE_LEAVING)
		p.must(text.NotMoving, !isMoving(p.VM(op.Name)) && m.GetState() != logv1.MigrationState_MIGRATION_STATE_LEAVING)
		p.must(text.MoveTooLate, m.GetState() == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER && !m.Offline && !op.Expired)
	}
}

// isMoving reports whether a VM is in a live move that has not switched yet.
func isMoving(vm *logv1.VM) bool {
	s := vm.GetMigration().GetState()
	return s == logv1.MigrationState_MIGRATION_STATE_PREPARING || s == logv1.MigrationState_MIGRATION_STATE_SENDING ||
		s == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
}

// hasOpenMove reports whether any move of a VM has not ended.
func hasOpenMove(vm *logv1.VM) bool {
	s := vm.GetMigration().GetState()
	return s != 0 && s != logv1.MigrationState_MIGRATION_STATE_DONE && s != logv1.MigrationState_MIGRATION_STATE_FAILED
}

func (p *prediction) newVM(name string, spec *blixardv1.VMSpec, isStopped bool) {
	p.must(text.VMExists, p.VM(name) != nil && !p.VM(name).Deleting)
	p.must(text.VMStillDeleting, p.VM(name).GetDeleting())
	p.must(text.CopiesNeedHosts, p.cmd.GetCreateVm() != nil && p.lacksHosts(spec.GetCopies()))
	p.lease(spec)
	p.resources(&logv1.VM{Deallocated: isStopped}, spec, p.must)
}

func (p *prediction) changedVM(name string) *logv1.VM {
	vm := p.VM(name)
	p.must(text.VMRestoring, vm.GetRestore() != nil)
	p.must(text.VMDeleting, vm.GetDeleting())
	p.must(text.BusyMoving, isMoving(vm))
	return vm
}

func (p *prediction) update(op *logv1.UpdateVMOp) {
	vm := p.changedVM(op.Name)
	spec := op.Spec
	if vm == nil {
		return
	}
	if op.Merge {
		merged, replaces, err := vmspec.Merge(vm.WrittenSpec, spec, op.Fields)
		if err != nil {
			return
		}
		spec = merged
		p.must(text.RevisionMissing, replaces && p.cmd.IfRevision == 0)
	}
	p.must(text.VMRecreated, differs(op.Uid, vm.Uid))
	p.must(text.VMSpecChanged, differs(op.SpecGeneration, vm.SpecGeneration))
	p.lease(spec)
	p.resolvedSpec(spec, vm, false)
	p.replacedSpec(vm, spec)
}

func (p *prediction) lease(spec *blixardv1.VMSpec) {
	ms := spec.LeaseMs()
	s := p.Meta().Settings
	p.must(text.LeaseTooShort, ms != 0 && ms < 3*s.RenewMs)
	p.must(text.LeaseTooLong, ms > s.MaxVmLeaseMs)
}

// resolvedSpec has the refusals for the files and the image of a spec. old is nil for a new VM.
func (p *prediction) resolvedSpec(spec *blixardv1.VMSpec, old *logv1.VM, isBeforeUpload bool) {
	for _, a := range record.SpecArtifacts(spec) {
		p.must(text.ArtifactMissing, p.file(a.GetDigest()) == nil && !isBeforeUpload)
	}
	for _, d := range spec.GetBoot().GetDisks() {
		p.must(text.DiskBelowImage, d.SizeMiB() != 0 && d.SizeBytes < p.file(d.Source.GetDigest()).GetDiskBytes() && !isBeforeUpload)
	}
	c := spec.GetImage()
	was := old.GetWrittenSpec().GetImage()
	if c == nil {
		return
	}
	for _, f := range c.Files {
		p.must(text.ArtifactMissing, p.file(f.Source.GetDigest()) == nil && !isBeforeUpload)
	}
	keepsImage := was.GetReference() == c.Reference && !p.cmd.GetUpdateVm().GetResolveImage()
	p.must(text.ContainerMissing, !keepsImage && !newest.Any(p.Records, func(a *logv1.ArtifactRecord) bool {
		return a.Container != nil && hasName(a, c.Reference)
	}))
	p.must(text.GuestKernelMissing, old.GetSpec().GetBoot().GetProgram() == nil && len(p.kernels()) == 0)
	p.may(text.ContainerHasNoCommand, len(c.Args) == 0)
	p.may(text.UnnamedVolumeUnused, len(old.GetSpec().GetVolumes()) > 0)
}

// hasUnnamedVolumes reports whether the next spec of a VM may have volumes that keep it on its host in spite of replace (docs/images.md).
func (p *prediction) hasUnnamedVolumes(vm *logv1.VM, spec *blixardv1.VMSpec) bool {
	c := spec.GetImage()
	return c != nil && (len(vm.Spec.Volumes)+len(c.Volumes) > 0 || newest.Any(p.Records, func(a *logv1.ArtifactRecord) bool {
		return len(a.Container.GetVolumes()) > 0 && hasName(a, c.Reference)
	}))
}

// replacedSpec has the refusals for the next spec of a VM. A spec that equals the present one passes most of them.
func (p *prediction) replacedSpec(vm *logv1.VM, spec *blixardv1.VMSpec) {
	rule := p.may
	if spec.GetCopies() > 1 && spec.Copies != vm.Spec.Copies || spec.GetCpuShares() != vm.Spec.CpuShares {
		rule = p.must
	}
	p.resources(vm, spec, rule)
	p.takenAway(vm, spec)
	p.earlierDisks(vm, spec)
	p.may(text.WaitWhileLeaving, vm.Placement.GetLeaving() && len(vmspec.DataPaths(spec, nil)) > 0)
	rule(text.CopiesNeedHosts, spec.GetCopies() > vm.Spec.Copies && p.lacksHosts(spec.Copies))
	rule(text.VolumesWhileMoving, vm.Placement != nil && vm.Migration.GetOther() != nil && len(spec.GetVolumes()) > 0)
	rule(text.WaitWhileLeaving, vm.Placement.GetLeaving() && spec.GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_WAIT)
	p.may(text.VolumesWhileMoving, vm.Migration.GetOther() != nil && (len(vm.Volumes) > 0 || spec.GetCopies() > 1 || spec.GetImage() != nil))
	p.may(text.WaitWhileLeaving, vm.Placement.GetLeaving() && (spec.GetOnHostLoss() != blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE || p.hasUnnamedVolumes(vm, spec)))
	if host := p.Node(vm.Placement.GetNodeId()); host != nil {
		grows := !vm.Deallocated && spec.GetFlake() == nil && spec.MemoryMiB() > vm.Spec.MemoryMiB()
		p.must(text.UpdateDoesNotFit, grows && p.cannotFit(host, spec, vm.Placement))
		p.may(text.UpdateDoesNotFit, !p.surelyFits(host, spec, vm.Placement))
	}
	p.may(text.NetworkBeforeConfirmation, p.isUnconfirmed() && vm.Placement != nil && len(spec.NetworkInterfaces()) > 0)
	p.may(text.VolumeStillSearched, vm.Placement != nil && p.needsSearchedVolume(vm, spec))
	p.may(text.CopiesNeedDisks, newest.Any(p.Records, func(v *logv1.ClusterVolume) bool {
		return v.Owner == vm.Uid && (isLost(v) || v.TakeOver != "")
	}))
	p.may(text.NotEnoughDisk, vm.Placement != nil || len(vm.Volumes) > 0)
	if vm.Run && vm.Deallocated { // another restart policy starts a VM that has finished
		p.may(text.StartDoesNotFit, vm.Placement != nil)
		p.resources(allocated(vm), spec, p.may)
	}
	if vm.WrittenSpec.GetImage() != nil { // the VM keeps the volumes of its images
		all := &blixardv1.VMSpec{Volumes: slices.Concat(spec.GetVolumes(), vm.Spec.Volumes)}
		for _, g := range p.History(vm.Name) {
			all.Volumes = append(all.Volumes, g.Spec.Volumes...)
		}
		p.mounts(allocated(vm), all, p.may)
	}
	p.may(text.VolumeDeleting, newest.Any(p.Records, func(v *logv1.ClusterVolume) bool { return v.Owner == vm.Uid && v.Deleting }))
}

// rule is must or may.
type rule func(*text.Template, bool)

// resources has the refusals for the secrets, volumes and interfaces that a spec gives a VM.
func (p *prediction) resources(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	for _, m := range spec.GetSecrets() {
		p.must(text.SpecSecretNotFound, newest.Named[*logv1.Secret](p.Records, m.Secret) == nil)
	}
	p.mounts(vm, spec, rule)
	p.interfaces(vm, spec, rule)
}

func (p *prediction) mounts(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	hosts := map[uint64]bool{}
	for _, m := range spec.GetVolumes() {
		v := p.Volume(m.Volume)
		rule(text.SpecVolumeNotFound, v == nil)
		rule(text.VolumeDeleting, v.GetDeleting())
		rule(text.VolumeLost, isLost(v))
		rule(text.VolumeWritten, p.isTaken(v, vm, m.ReadOnly))
		p.may(text.VolumeWritten, newest.Any(p.Records, func(o *logv1.VM) bool { return newest.Holds(o, v) && o.Migration.GetOther() != nil }))
		p.may(text.Qcow2Unsupported, v.GetSpec().GetFormat() == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2)
		p.may(text.CopiesUnsupported, v.GetReplication() != nil && !m.ReadOnly && (spec.GetBoot() == nil || !vmspec.Supports(spec, vmspec.Copies)))
		rule(text.CopiesUnsupported, v.GetReplication() != nil && !m.ReadOnly && lacksCopies(spec))
		p.may(text.VolumeMoving, isArriving(v))
		if v.GetNodeId() != 0 && (v.Replication == nil || m.ReadOnly) {
			hosts[v.NodeId] = true
		}
	}
	rule(text.VolumesApart, len(hosts) > 1)
}

// isTaken reports whether another VM keeps vm from a volume. Stopped VMs don't count (docs/volumes.md).
func (p *prediction) isTaken(v *logv1.ClusterVolume, vm *logv1.VM, readOnly bool) bool {
	revertsOrMoves := func(o *logv1.VM) bool {
		return o.Uid != vm.Uid && (o.Restore != nil || isMoving(o)) && newest.Holds(o, v)
	}
	if newest.Any(p.Records, revertsOrMoves) {
		return true
	}

	return !vm.Deallocated && newest.Any(p.Records, func(o *logv1.VM) bool {
		return o.Uid != vm.Uid && !o.Deallocated &&
			slices.ContainsFunc(o.Volumes, func(h *logv1.VolumeHold) bool { return h.Uid == v.GetUid() && !(h.ReadOnly && readOnly) })
	})
}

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
	for _, h := range vm.Volumes {
		p.must(text.VolumeWritten, p.isTaken(p.Volume(h.Volume), started, h.ReadOnly))
		p.may(text.CopiesUnsupported, !h.ReadOnly && p.Volume(h.Volume).GetReplication() != nil && !vmspec.Supports(vm.Spec, vmspec.Copies))
	}
	p.isStart = true
	p.interfaces(started, vm.Spec, p.may)
	if host := p.Node(vm.Placement.GetNodeId()); host != nil {
		p.must(text.StartDoesNotFit, !p.hasFree(host, vm.Spec, nil))
		p.may(text.StartDoesNotFit, vm.Spec.GetProcess() == nil || freeMiB(host) == 0 ||
			slices.ContainsFunc(p.History(vm.Name), func(g *logv1.Generation) bool { return !p.hasFree(host, g.Spec, nil) }))
	}
}

func (p *prediction) newDisks(vm *logv1.VM, names []string) {
	// The next placement of such a VM replaces its lost disks anyway.
	getsNewDisks := vm.Placement == nil && allowsNewDisks(vm)

	var missing []string
	for _, hold := range vm.Volumes {
		if hold.OwnDisk == "" || hold.Leaving || getsNewDisks {
			continue
		}

		v := p.Volume(hold.Volume)
		hasCopy := slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool { return c.Mirror.GetInSync() })
		if isLost(v) && !hasCopy {
			missing = append(missing, v.Disk)
			p.must(text.StartWithoutDisk, !slices.Contains(names, v.Disk))
			p.may(text.NotEnoughDisk, v.Replication != nil)
		}
	}

	for _, name := range names {
		p.must(text.DiskNotMissing, !slices.Contains(missing, name))
	}
}

func allowsNewDisks(vm *logv1.VM) bool {
	return vm.GetSpec().GetOnHostLoss() == blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
}

func (p *prediction) targetHost(name string) *logv1.Node {
	n := p.node(name)
	p.must(text.TargetNotHost, n != nil && n.Host == nil)
	return n
}

func (p *prediction) move(op *logv1.MigrateVMOp) {
	vm := p.VM(op.Name)
	if vm == nil {
		return
	}
	from := p.Node(vm.Placement.GetNodeId())
	if from == nil && vm.Deallocated && len(vm.Volumes) > 0 { // the VM moves from the host of its volumes
		from = p.Node(p.Volume(vm.Volumes[0].Volume).GetNodeId())
		isUsable := from.GetHost() != nil && fit.HasLabels(from, vm) && p.surelyFits(from, vm.Spec, nil)
		p.may(text.CannotMove, !isUsable || p.isUnconfirmed())
	}
	mayFit := func(n *logv1.Node) bool {
		hasRoom := vm.Deallocated || p.hasFree(n, vm.Spec, nil)
		return n != from && takesVMs(n) && hasRoom && fit.HasLabels(n, vm)
	}
	isQuiet := op.Offline && len(p.History(op.Name)) == 0 && !newest.Any(p.Records, func(o *logv1.VM) bool { return o.Placement.GetLeaving() })
	fits := func(n *logv1.Node) bool {
		return isQuiet && mayFit(n) && p.surelyFits(n, vm.Spec, nil) && !p.hasLeftovers(n, vm)
	}
	if op.To != "" {
		to := p.targetHost(op.To)
		p.must(text.AlreadyThere, to != nil && to == from)
		p.must(text.HostUnfitForMove, !mayFit(to))
		p.may(text.HostUnfitForMove, !fits(to))
	}
	p.must(text.NoHostForMove, op.To == "" && !newest.Any(p.Records, mayFit))
	p.may(text.NoHostForMove, op.To == "" && !newest.Any(p.Records, fits))
	p.must(text.CannotMove, !hasLease(from))
	if from == nil {
		return
	}
	p.obstaclesToMove(vm, from, op.Offline)
}

// obstaclesToMove has the reasons for which a VM can't move to any host.
func (p *prediction) obstaclesToMove(vm *logv1.VM, from *logv1.Node, isOffline bool) {
	p.must(text.CannotMove, record.IsTiedByShare(vm))
	p.must(text.CannotMove, vm.Deleting || vm.Restore != nil)
	p.must(text.CannotMove, hasOpenMove(vm) || vm.Placement.GetLeaving())
	p.may(text.CannotMove, newest.Any(p.Records, func(o *logv1.VMSnapshot) bool {
		return o.VmUid == vm.Uid && o.State == logv1.SnapshotState_SNAPSHOT_STATE_CREATING
	}))

	spec := vm.Spec
	isDown := !vm.Run || vm.FinishedRun == vm.RunGeneration || vm.Placement.GetHeld()
	switch {
	case !isOffline:
		p.must(text.CannotMove, isDown || vm.Paused || vm.Status.Phase != logv1.Phase_PHASE_RUNNING)
		p.must(text.CannotMove, spec.GetProcess() != nil || len(spec.Devices)+len(spec.AttachedShares()) > 0)
		p.may(text.CannotMove, mayLackCapability(vm, from) || vm.Status.SpecGeneration != vm.SpecGeneration)
	case len(vm.Volumes) == 0:
		p.must(text.CannotMove, isDown)
		return
	default:
		p.may(text.CannotMove, vmspec.NixBuilt(spec) && (vm.Runner == nil || vm.Fresh))
	}

	p.may(text.CannotMove, len(spec.Devices)+len(vm.Placement.GetDevices()) > 0)
	for _, hold := range vm.Volumes {
		v := p.Volume(hold.Volume)
		p.must(text.CannotMove, hold.Leaving || v.Status.GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY)
		p.must(text.CannotMove, hold.ReadOnly && !isOffline)
		p.otherHolders(vm, v)
		p.may(text.CannotMove, v.Replication != nil || len(v.Copies) > 0 || v.Status.GetSizeMib() != v.Spec.SizeMib)
	}
}

// otherHolders has the refusals for the move of a volume that other VMs hold too (docs/spec/disks.md).
func (p *prediction) otherHolders(vm *logv1.VM, v *logv1.ClusterVolume) {
	anyOther := func(matches func(*logv1.VM) bool) bool {
		return newest.Any(p.Records, func(o *logv1.VM) bool { return o != vm && newest.Holds(o, v) && matches(o) })
	}

	p.must(text.CannotMove, anyOther(func(o *logv1.VM) bool { return !o.Deallocated || o.Restore != nil || isMoving(o) }))
	if v.Replication == nil {
		p.must(text.CannotMove, anyOther(func(o *logv1.VM) bool { return o.Placement != nil }))
		p.may(text.CannotMove, anyOther(func(o *logv1.VM) bool { return len(o.Volumes) > 1 || o.ShareNodeId != 0 }))
	}
}

// hasLeftovers reports whether a host has a file of one of a VM's volumes, from an earlier move or as an orphan.
func (p *prediction) hasLeftovers(n *logv1.Node, vm *logv1.VM) bool {
	return slices.ContainsFunc(vm.Volumes, func(hold *logv1.VolumeHold) bool {
		isOrphaned := slices.ContainsFunc(n.Host.OrphanVolumes, func(r *logv1.VolumeReport) bool { return r.Uid == hold.Uid })
		return isOrphaned || copies.On(p.Volume(hold.Volume), n.Id) != nil
	})
}

// mayLackCapability reports whether a VM runs in another way than under its host's QEMU with all capabilities.
func mayLackCapability(vm *logv1.VM, host *logv1.Node) bool {
	return vm.GetSpec().GetBoot() == nil || !slices.ContainsFunc(host.GetHost().GetFacts().GetHypervisors(), func(f *logv1.HypervisorFact) bool {
		return f.Hypervisor == blixardv1.Hypervisor_HYPERVISOR_QEMU && len(f.Capabilities) == 0
	})
}
