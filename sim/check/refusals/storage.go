package refusals

import (
	"cmp"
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
	"github.com/blixard/blixard/vmm/bootspec"
)

func (p *prediction) volumeOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CreateVolumeOp:
		v := p.Volume(op.Name)
		p.must(text.VolumeExists, v != nil && !v.Deleting)
		p.must(text.VolumeStillDeleting, v.GetDeleting())
		p.must(text.CopiesNeedHosts, p.lacksHosts(op.Spec.GetCopies()))
		needsHost := op.Host == "" && op.Written
		mib := fit.ReservedMiB(&logv1.ClusterVolume{OvercommitMilli: p.Meta().Settings.DiskOvercommitMilli}, op.Spec.GetSizeMib())
		p.must(text.NoRoomForVolume, needsHost && !newest.Any(p.Records, func(n *logv1.Node) bool { return takesVMs(n) && mib <= freeMiB(n) }))
		p.may(text.NoRoomForVolume, needsHost && op.Beside != nil)
		if op.Host != "" {
			n := p.node(op.Host)
			p.must(text.VolumeHostUnready, n.GetHost().GetFacts() == nil)
			p.must(text.NotEnoughDisk, mib > freeMiB(n))
		}
	case *logv1.GrowVolumeOp:
		v := p.changedVolume(op.Name)
		size := v.GetSpec().GetSizeMib()
		p.must(text.VolumeShrinks, op.SizeMib < size)
		if v == nil || op.SizeMib <= size {
			return
		}
		p.must(text.VolumeLost, isLost(v))
		p.must(text.VolumeMoving, isArriving(v))
		p.must(text.NotEnoughDisk, p.Node(v.NodeId) != nil && fit.ReservedMiB(v, op.SizeMib)-fit.ReservedMiB(v, size) > freeMiB(p.Node(v.NodeId)))
		p.may(text.NotEnoughDisk, newest.Any(p.Records, func(n *logv1.Node) bool {
			return (n.Id == v.NodeId || copies.On(v, n.Id) != nil) && op.SizeMib-size > freeMiB(n)
		}))
	case *logv1.SetCopiesOp:
		p.setCopies(op)
	case *logv1.DeleteVolumeOp:
		v := p.Volume(op.Name)
		p.must(text.VolumeNotFound, v == nil || differs(op.Uid, v.Uid))
		p.must(text.VolumeInUse, p.isHeld(v))
	case *logv1.RecoverVolumeOp:
		v := p.Volume(op.Name)
		from := p.node(op.From)
		p.must(text.VolumeNotFound, v == nil)
		if v != nil && from != nil {
			p.recovery(v, from)
		}
	case *logv1.VerifyVolumeOp:
		v := p.comparedVolume(op.Name)
		p.must(text.RepairUnderWay, v.GetReplication().GetRepairFrom() != 0)
		p.must(text.VerifyWithoutCopies, !slices.ContainsFunc(v.GetCopies(), isStayingMirror))
	case *logv1.RepairVolumeOp:
		v := p.comparedVolume(op.Name)
		from := p.node(op.From)
		if v.GetReplication() != nil && from != nil {
			p.repair(v, from)
		}
	}
}

func isStayingMirror(c *logv1.VolumeCopy) bool {
	return c.GetMirror().GetInSync() && !c.Mirror.Retiring
}

func (p *prediction) responds(node uint64) bool {
	n := p.Node(node)
	return hasLease(n) && !n.Lost
}

func (p *prediction) hasUsableWriter(v *logv1.ClusterVolume) bool {
	return p.responds(v.GetNodeId()) && !isLost(v)
}

func lacksReadableSource(m *logv1.Mirror) bool {
	return m.GetCondition() == logv1.CopyCondition_COPY_CONDITION_WRITER_UNREADABLE
}

// comparedVolume predicts the refusals that a verification and a repair share.
func (p *prediction) comparedVolume(name string) *logv1.ClusterVolume {
	v := p.Volume(name)
	p.must(text.VolumeNotFound, v == nil)
	p.must(text.VolumeDeleting, v.GetDeleting())
	p.must(text.VerifyWithoutCopies, v.GetReplication() == nil)
	p.must(text.VerifyWithoutWriter, !p.hasUsableWriter(v))
	p.must(text.VerifyDuringRestore, v.GetReplication().GetRestoring())
	return v
}

func (p *prediction) repair(v *logv1.ClusterVolume, from *logv1.Node) {
	if running := v.Replication.RepairFrom; running != 0 {
		p.must(text.RepairUnderWay, running != from.Id)
		return
	}

	differs := func(c *logv1.VolumeCopy) bool { return isStayingMirror(c) && len(c.Mirror.Differences) > 0 }
	source := copies.On(v, from.Id)
	p.must(text.RepairWithoutSource, !p.responds(from.Id))
	if lacksReadableSource(source.GetMirror()) {
		p.must(text.RepairWithoutSource, source.Mirror.Error != "")
	} else {
		p.must(text.RepairWithoutSource, from.Id != v.NodeId && !isStayingMirror(source))
		p.must(text.RepairNeedless, !slices.ContainsFunc(v.Copies, differs))
	}

	p.may(text.RepairDuringMigration, newest.Any(p.Records, func(vm *logv1.VM) bool { return newest.Holds(vm, v) && hasOpenMove(vm) }))
	p.may(text.RepairWhilePaused, differs(source) && newest.Any(p.Records, func(vm *logv1.VM) bool { return newest.Holds(vm, v) && vm.Paused }))
	p.must(text.RepairWhileRead, newest.Any(p.Records, func(vm *logv1.VM) bool {
		reads := slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return h.Uid == v.Uid && h.ReadOnly })
		writes := slices.ContainsFunc(vm.Volumes, func(h *logv1.VolumeHold) bool { return h.Uid == v.Uid && !h.ReadOnly })
		return reads && !writes && vm.Placement != nil && !vm.Deallocated
	}))
}

func (p *prediction) recovery(v *logv1.ClusterVolume, from *logv1.Node) {
	p.must(text.RecoverFromSilent, !hasLease(from) || from.Lost)
	p.must(text.RecoverWithoutCopy, v.Deleting)
	hasOthers := newest.Any(p.Records, func(vm *logv1.VM) bool { return newest.Holds(vm, v) && len(vm.Volumes) > 1 })
	p.may(text.RecoverWithoutCopy, hasOthers) // the volumes of a VM are recovered together
	p.may(text.RecoverPartial, hasOthers)
	p.may(text.RecoverHasInSyncCopy, hasOthers)
	p.may(text.RecoverNeedless, hasOthers)
	m := copies.On(v, from.Id).GetMirror()
	writer := p.Node(v.NodeId)
	p.must(text.RecoverWithoutCopy, !m.GetMade() && writer != from)
	p.must(text.RecoverPartial, m.GetPartial() && !m.InSync)
	hasGoneBack := isLost(v) && v.Status.Fault == logv1.FileFault_FILE_FAULT_OUTDATED && v.Replication != nil
	p.must(text.RecoverUnreadable, lacksReadableSource(m) && p.hasUsableWriter(v))
	p.must(text.RecoverNeedless, writer == from && !hasGoneBack)
	p.must(text.RecoverNeedless, p.responds(v.NodeId) && v.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_READY)
	p.may(text.RecoverNeedless, writer != nil && !isLost(v))
	p.must(text.RecoverHasInSyncCopy, slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool {
		return c.Mirror.GetInSync() && hasLease(p.Node(c.NodeId)) && !p.Node(c.NodeId).Lost
	}))
}

func (p *prediction) changedVolume(name string) *logv1.ClusterVolume {
	v := p.Volume(name)
	p.must(text.VolumeNotFound, v == nil)
	p.must(text.VolumeDeleting, v.GetDeleting())
	p.must(text.CopiesOfOwnDisk, v.GetOwner() != "")
	return v
}

func (p *prediction) isHeld(v *logv1.ClusterVolume) bool {
	return newest.Any(p.Records, func(vm *logv1.VM) bool { return newest.Holds(vm, v) })
}

func (p *prediction) lacksHosts(copies uint32) bool {
	return copies > 1 && int(copies) > newest.Count(p.Records, func(n *logv1.Node) bool { return n.Host != nil })
}

// lacksCopies reports whether a spec requires a hypervisor that can't write a volume with copies.
func lacksCopies(spec *blixardv1.VMSpec) bool {
	return spec.GetHypervisor() != 0 && !vmspec.Supports(spec, vmspec.Copies)
}

func isLost(v *logv1.ClusterVolume) bool {
	return v.GetStatus().GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST
}

func isArriving(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(v.GetCopies(), func(c *logv1.VolumeCopy) bool { return c.Arriving && !c.Removing })
}

func freeMiB(n *logv1.Node) uint64 {
	all := n.GetHost().GetFacts().GetCapacity().GetDiskMib()
	return all - min(all, n.GetHost().GetAllocated().GetDiskMib())
}

func (p *prediction) snapshotOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CreateSnapshotOp:
		vm := p.VM(op.Vm)
		p.must(text.SnapshotExists, p.Snapshot(op.Name) != nil)
		p.must(text.VMNotFound, vm == nil)
		if vm == nil {
			return
		}
		phase := vm.Status.Phase
		host := p.Node(vm.Placement.GetNodeId())
		runsOlder := vm.Status.SpecGeneration != vm.SpecGeneration
		p.must(text.CannotSnapshot, !vm.Run || phase != logv1.Phase_PHASE_RUNNING && phase != logv1.Phase_PHASE_PAUSED ||
			vm.Restore != nil || hasOpenMove(vm) || vm.Placement.GetLeaving() || len(vm.Spec.Devices) > 0 || vmspec.WhyNoSnapshot(vm.Spec) != "")
		p.must(text.CannotSnapshot, runsOlder && !slices.ContainsFunc(p.History(op.Vm), func(g *logv1.Generation) bool {
			return g.SpecGeneration == vm.Status.SpecGeneration && vmspec.WhyNoSnapshot(g.Spec) == ""
		}))
		p.may(text.CannotSnapshot, runsOlder || len(vm.Placement.GetDevices()) > 0 || mayLackCapability(vm, host))
		p.must(text.NoRoomForSnapshot, !runsOlder && p.snapshotMiB(vm.Spec) > freeMiB(host))
		p.may(text.NoRoomForSnapshot, runsOlder)
	case *logv1.DeleteSnapshotOp:
		s := p.Snapshot(op.Name)
		p.must(text.SnapshotNotFound, s == nil || differs(op.Uid, s.Uid))
		isUsed := s != nil && newest.Any(p.Records, func(vm *logv1.VM) bool { return vm.Restore.GetUid() == s.Uid })
		p.must(text.SnapshotInUse, isUsed && op.Uid == "" && s.State == logv1.SnapshotState_SNAPSHOT_STATE_READY)
		p.may(text.SnapshotInUse, isUsed)
	case *logv1.RestoreSnapshotOp:
		s := p.usedSnapshot(op.Name, true)
		vm := p.VM(s.GetVm())
		p.must(text.SnapshotOfDeletedVM, vm == nil || vm.Uid != s.VmUid || vm.Deleting)
		isElsewhere := vm.GetPlacement().GetNodeId() != s.GetNodeId()
		p.must(text.SnapshotElsewhere, isElsewhere && vm.GetPlacement() != nil)
		p.must(text.SnapshotOfUnplacedVM, isElsewhere && vm.GetPlacement() == nil)
		p.must(text.SnapshotOfLeavingVM, vm.GetPlacement().GetLeaving())
		p.must(text.VMMoving, hasOpenMove(vm))
		p.revertedVolumes(s)
		if vm != nil {
			p.revertedSpec(vm, s)
		}
	case *logv1.CloneSnapshotOp:
		spec := logv1.Clone(cmp.Or(p.usedSnapshot(op.Name, op.Memory).GetSpec(), &blixardv1.VMSpec{}))
		p.must(text.NixCloneWithMemory, op.Memory && vmspec.NixBuilt(spec))
		for i, w := range spec.Interfaces {
			if w.GetUser() != nil || w.GetTap() != nil {
				w.Mac = ""
				w.Ports = nil
				continue
			}
			p.must(text.CloneSharesAddresses, op.Memory && p.Network(w.GetNetwork()).GetSpec().GetBridge() != "")
			spec.Interfaces[i] = &blixardv1.Interface{Kind: blixardv1.OnNetwork(w.GetNetwork())}
		}
		spec.Volumes = nil // a clone gets new ones
		p.newVM(op.Vm, spec, false)
	case *logv1.AddSnapshotOp:
		p.must(text.SnapshotExists, p.Snapshot(op.Name) != nil)
		p.resolvedSpec(op.Spec, nil, false)
		p.upload(op)
	case *logv1.SnapshotAddedOp:
		s := p.Snapshot(op.Name)
		p.must(text.UploadEnded, s.GetUid() != op.Uid || s.GetState() != logv1.SnapshotState_SNAPSHOT_STATE_CREATING)
		p.must(text.UploadHostRemoved, p.Node(s.GetNodeId()) == nil)
	}
}

func (p *prediction) snapshotMiB(spec *blixardv1.VMSpec) uint64 {
	mib := vmspec.SnapshotMiB(spec)
	for _, mount := range spec.Volumes {
		mib += record.VolumeMiB(p.Volume(mount.Volume))
	}
	return mib
}

// revertedSpec has the refusals for the start of a VM with the guest of a snapshot.
func (p *prediction) revertedSpec(vm *logv1.VM, s *logv1.VMSnapshot) {
	if vm.SpecGeneration == s.SpecGeneration || newest.HasGuestOf(vm, s) {
		p.start(vm)
		return
	}

	for _, disk := range vm.Spec.GetBoot().GetDisks() {
		isSaved := slices.ContainsFunc(s.Spec.GetBoot().GetDisks(), func(d *blixardv1.Disk) bool { return d.Name == disk.Name })
		p.must(text.SnapshotLacksDisk, !isSaved && !disk.ReadOnly)
		p.may(text.SnapshotLacksDisk, !isSaved)
	}
	p.must(text.SnapshotLacksShare, len(vm.Spec.AttachedShares()) > 0)
	p.may(text.SnapshotOfOtherSpec, !slices.ContainsFunc(p.History(vm.Name), func(g *logv1.Generation) bool {
		return newest.CanRevertTo(g, s)
	}))

	// The revert includes a rollback, which keeps the policies.
	spec := logv1.Shallow(s.Spec)
	spec.Copies = vm.Spec.Copies
	spec.CpuShares = vm.Spec.CpuShares
	spec.Require = vm.Spec.Require
	p.replacedSpec(vm, spec)
	if vm.Deallocated {
		p.isStart = true
		p.may(text.StartDoesNotFit, true)
		p.resources(allocated(vm), spec, p.may)
	}
}

func (p *prediction) revertedVolumes(s *logv1.VMSnapshot) {
	for _, saved := range s.GetVolumes() {
		v := p.Volume(saved.Name)
		isNewOwnDisk := v.GetOwner() != "" && v.Status.GetMade()
		p.must(text.SnapshotOfOtherVolume, v.GetUid() != saved.Uid && !isNewOwnDisk)
		p.must(text.SnapshotVolumeInUse, p.isTaken(v, &logv1.VM{Uid: s.VmUid}, false))
	}
}

func (p *prediction) usedSnapshot(name string, withMemory bool) *logv1.VMSnapshot {
	s := p.Snapshot(name)
	host := p.Node(s.GetNodeId())
	p.must(text.SnapshotNotFound, s == nil)
	p.must(text.SnapshotNotReady, s.GetState() != logv1.SnapshotState_SNAPSHOT_STATE_READY)
	p.must(text.SnapshotGone, host == nil)
	needsHypervisor := withMemory && !vmspec.NixBuilt(s.GetSpec())
	p.must(text.SnapshotOtherVersion, needsHypervisor && !hasHypervisor(host, s.GetHypervisor(), s.GetImage().GetVersion()))
	return s
}

func (p *prediction) upload(op *logv1.AddSnapshotOp) {
	size := vmspec.SnapshotMiB(op.Spec)
	suits := func(n *logv1.Node) bool { return hasHypervisor(n, op.Hypervisor, op.Version) }
	p.must(text.SpecWithoutSnapshots, len(op.Spec.GetVolumes()) > 0)
	p.may(text.SpecWithoutSnapshots, op.Spec.GetBoot() == nil || vmspec.WhyNoSnapshot(op.Spec) != "")
	if op.Host != "" {
		p.must(text.MemoryNeedsHypervisor, !suits(p.node(op.Host)))
		p.must(text.NotEnoughDisk, size > freeMiB(p.NodeByName(op.Host)))
		p.may(text.NotEnoughDisk, 2*size > freeMiB(p.NodeByName(op.Host))) // a clone needs the disks once more
		return
	}
	p.must(text.NoHostWithHypervisor, !newest.Any(p.Records, suits))
	p.must(text.NoRoomForUpload, !newest.Any(p.Records, func(n *logv1.Node) bool { return suits(n) && takesVMs(n) && size <= freeMiB(n) }))
	p.may(text.NoRoomForUpload, newest.Any(p.Records, suits)) // a clone must fit the host too
}

func hasHypervisor(n *logv1.Node, kind blixardv1.Hypervisor, version string) bool {
	return slices.ContainsFunc(n.GetHost().GetFacts().GetHypervisors(), func(f *logv1.HypervisorFact) bool {
		return f.Hypervisor == kind && f.Version == version
	})
}

func (p *prediction) imageOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.AnnounceOp:
		p.must(text.NodeIDUnknown, p.Node(op.NodeId) == nil)
		p.must(text.ArtifactSizeDiffers, p.file(op.Digest) != nil && p.file(op.Digest).Size != op.Size && !op.Gone)
	case *logv1.SetPinsOp:
		for _, a := range record.InputArtifacts(nil, op.Pins) {
			p.must(text.ArtifactMissing, p.file(a.GetDigest()) == nil)
		}
	case *logv1.TagOp:
		p.must(text.DigestUnknown, p.file(op.Digest) == nil)
	case *logv1.AddContainerOp:
		p.must(text.DigestUnknown, p.file(op.Digest) == nil)
	case *logv1.DeleteImageOp:
		a := newest.Find(p.Records, func(a *logv1.ArtifactRecord) bool { return hasName(a, op.Name) })
		names := len(a.GetContainer().GetReferences()) + min(len(a.GetName()), 1)
		isKept := a.GetReferences() > 0 && (names < 2 || op.Name == "sha256:"+a.Digest)
		p.must(text.ImageNotFound, a == nil)
		p.must(text.ImageInUse, isKept)
		p.may(text.ImageNeeded, isKept)
	case *logv1.SetKernelOp:
		k := op.Kernel
		if k.GetKernel() != nil || k.GetInitrd() != nil {
			p.must(text.ArtifactMissing, slices.ContainsFunc(bootspec.KernelFiles(k), func(a *blixardv1.ImageRef) bool { return p.file(a.GetDigest()) == nil }))
			return
		}
		p.must(text.GuestKernelMissing, len(p.kernels()) == 0)
		p.must(text.GuestKernelNotFound, !slices.ContainsFunc(p.kernels(), func(o *logv1.GuestKernel) bool { return !differs(k.GetVersion(), o.Version) }))
	}
}

func (p *prediction) file(digest string) *logv1.ArtifactRecord {
	return newest.Named[*logv1.ArtifactRecord](p.Records, digest)
}

func (p *prediction) kernels() []*logv1.GuestKernel {
	return newest.Named[*logv1.GuestKernels](p.Records, "").GetKernels()
}

func hasName(a *logv1.ArtifactRecord, name string) bool {
	reference, _ := vmspec.ImageReference("", name)
	return name == "sha256:"+a.Digest || name == a.Name && name != "" || slices.Contains(a.Container.GetReferences(), reference)
}
