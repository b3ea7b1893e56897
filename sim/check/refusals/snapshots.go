package refusals

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// snapshotOp has the refusals for the operations on snapshots.
func (p *prediction) snapshotOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.CreateSnapshotOp:
		p.createSnapshot(op)
	case *logv1.DeleteSnapshotOp:
		p.deleteSnapshot(op)
	case *logv1.RestoreSnapshotOp:
		p.revert(op)
	case *logv1.CloneSnapshotOp:
		p.clone(op)
	}
}

func (p *prediction) createSnapshot(op *logv1.CreateSnapshotOp) {
	vm := p.VM(op.Vm)
	p.must(text.SnapshotExists, p.Snapshot(op.Name) != nil)
	p.must(text.VMNotFound, vm == nil)
	if vm == nil {
		return
	}

	phase := vm.Status.Phase
	hasGuest := vm.Run && (phase == logv1.Phase_PHASE_RUNNING || phase == logv1.Phase_PHASE_PAUSED)
	isUnsupported := len(vm.Spec.Devices) > 0 || vmspec.WhyNoSnapshot(vm.Spec) != ""
	p.must(text.CannotSnapshot, !hasGuest || isUnsupported)
	p.must(text.VMRestoring, vm.Restore != nil)
	p.staysOnHost(vm)

	// The snapshot is of the spec that runs, which must still be in the history.
	runsOlder := vm.Status.SpecGeneration != vm.SpecGeneration
	isRunningAndSupported := func(g *logv1.Generation) bool {
		return g.SpecGeneration == vm.Status.SpecGeneration && vmspec.WhyNoSnapshot(g.Spec) == ""
	}
	p.must(text.CannotSnapshot, runsOlder && !p.anyEarlier(vm, isRunningAndSupported))
	p.must(text.CannotSnapshot, runsOlder && vm.RestartWhenBuilt && bootspec.IsPod(vm.Spec))

	// The memory must be that of the kernel which the snapshot records.
	reported := vm.Status.Kernel
	p.must(text.CannotSnapshot, !runsOlder && reported != "" && reported != bootspec.KernelIDOf(vm.Spec))
	p.must(text.CannotSnapshot, vm.FallbackKernel != nil && (reported == "" || reported == bootspec.KernelIDOf(vm.Spec)))
	p.must(text.CannotSnapshot, runsOlder && reported != "" && p.anyEarlier(vm, func(g *logv1.Generation) bool {
		return g.SpecGeneration == vm.Status.SpecGeneration && bootspec.KernelIDOf(g.Spec) != reported
	}))

	host := p.Node(vm.Placement.GetNodeId())
	p.must(text.NoRoomForSnapshot, !runsOlder && p.snapshotMiB(vm.Spec) > freeMiB(host))
}

// snapshotMiB returns the size of a snapshot of a spec, with its named volumes.
func (p *prediction) snapshotMiB(spec *blixardv1.VMSpec) uint64 {
	mib := vmspec.SnapshotMiB(spec)
	for _, mount := range spec.Volumes {
		mib += record.VolumeMiB(p.Volume(mount.Volume))
	}
	return mib
}

func (p *prediction) deleteSnapshot(op *logv1.DeleteSnapshotOp) {
	snapshot := p.Snapshot(op.Name)
	p.must(text.SnapshotNotFound, snapshot == nil)

	isUsed := snapshot != nil && p.anyVM(func(vm *logv1.VM) bool { return vm.Restore.GetUid() == snapshot.Uid })
	p.must(text.SnapshotInUse, isUsed && snapshot.State == logv1.SnapshotState_SNAPSHOT_STATE_READY)
}

func (p *prediction) revert(op *logv1.RestoreSnapshotOp) {
	const withMemory = true
	snapshot := p.usedSnapshot(op.Name, withMemory)
	vm := p.VM(snapshot.GetVm())
	p.must(text.SnapshotOfDeletedVM, vm == nil || vm.Uid != snapshot.VmUid || vm.Deleting)

	placement := vm.GetPlacement()
	isElsewhere := placement.GetNodeId() != snapshot.GetNodeId()
	p.must(text.SnapshotElsewhere, isElsewhere && placement != nil)
	p.must(text.SnapshotOfUnplacedVM, isElsewhere && placement == nil)
	p.staysOnHost(vm)

	p.revertedVolumes(snapshot)
	if vm != nil {
		p.revertedSpec(vm, snapshot)
	}
}

// revertedVolumes has the refusals for the volumes that a revert overwrites.
func (p *prediction) revertedVolumes(snapshot *logv1.VMSnapshot) {
	const readOnly = false
	for _, saved := range snapshot.GetVolumes() {
		volume := p.Volume(saved.Name)
		isNewOwnDisk := volume.GetOwner() != "" && volume.IsCreated()
		p.must(text.SnapshotOfOtherVolume, volume.GetUid() != saved.Uid && !isNewOwnDisk)
		p.must(text.SnapshotVolumeInUse, p.isTaken(volume, &logv1.VM{Uid: snapshot.VmUid}, readOnly))
	}
}

// revertedSpec has the refusals for the start of a VM with the guest of a snapshot.
func (p *prediction) revertedSpec(vm *logv1.VM, snapshot *logv1.VMSnapshot) {
	if vm.SpecGeneration == snapshot.SpecGeneration || newest.HasGuestOf(vm, snapshot) {
		p.start(vm)
		return
	}

	for _, disk := range vm.Spec.GetBoot().GetDisks() {
		isSaved := slices.ContainsFunc(snapshot.Spec.GetBoot().GetDisks(), func(d *blixardv1.Disk) bool { return d.Name == disk.Name })
		p.must(text.SnapshotLacksDisk, !isSaved && !disk.ReadOnly)
	}
	p.must(text.SnapshotLacksShare, len(vm.Spec.AttachedShares()) > 0)

	// The revert includes a rollback, which keeps the policies.
	spec := logv1.Shallow(snapshot.Spec)
	spec.Copies = vm.Spec.Copies
	spec.CpuShares = vm.Spec.CpuShares
	spec.Require = vm.Spec.Require
	p.replacedSpec(vm, spec)

	if vm.Deallocated {
		p.isStart = true
		p.resources(allocated(vm), spec, ignore)
	}
}

func (p *prediction) clone(op *logv1.CloneSnapshotOp) {
	spec := &blixardv1.VMSpec{}
	snapshot := p.usedSnapshot(op.Name, op.Memory)
	if saved := snapshot.GetSpec(); saved != nil {
		spec = proto.CloneOf(saved)
	}
	p.must(text.NixCloneWithMemory, op.Memory && vmspec.NixBuilt(spec))

	changes := spec.GetFlake().GetInterfaceChanges()
	p.must(text.CloneOfMovedTap, len(changes.GetMovedTaps()) > 0 && p.VM(snapshot.GetVm()).GetUid() == snapshot.GetVmUid())

	isForDomains := func(nic *blixardv1.Interface) bool {
		return nic.Mac != "" && strings.EqualFold(nic.Mac, changes.GetIngress().GetMac())
	}
	spec.Interfaces = slices.DeleteFunc(spec.Interfaces, isForDomains)

	// A clone has neither the addresses nor the ports of its original, except the addresses of a moved tap.
	for i, nic := range spec.Interfaces {
		if nic.GetUser() != nil || nic.GetTap() != nil {
			nic.Mac = ""
			nic.Ports = nil
			continue
		}

		isBridged := p.Network(nic.GetNetwork()).GetSpec().GetBridge() != ""
		p.must(text.CloneSharesAddresses, op.Memory && isBridged)
		spec.Interfaces[i] = &blixardv1.Interface{Kind: blixardv1.OnNetwork(nic.GetNetwork())}
		hasSameMAC := func(moved *blixardv1.MovedTap) bool { return nic.Mac != "" && strings.EqualFold(moved.Mac, nic.Mac) }
		if slices.ContainsFunc(changes.GetMovedTaps(), hasSameMAC) {
			spec.Interfaces[i].Address = nic.Address
			spec.Interfaces[i].Mac = nic.Mac
		}
	}

	spec.Volumes = nil // a clone gets new ones
	p.newVM(op.Vm, &logv1.VM{}, spec)
}

// usedSnapshot returns the snapshot of a revert or a clone, or nil, and has the refusals that both share.
func (p *prediction) usedSnapshot(name string, withMemory bool) *logv1.VMSnapshot {
	snapshot := p.Snapshot(name)
	host := p.Node(snapshot.GetNodeId())
	p.must(text.SnapshotNotFound, snapshot == nil)
	p.must(text.SnapshotNotReady, snapshot.GetState() != logv1.SnapshotState_SNAPSHOT_STATE_READY)
	p.must(text.SnapshotGone, host == nil)

	needsHypervisor := withMemory && !vmspec.NixBuilt(snapshot.GetSpec()) // Nix brings its own
	p.must(text.SnapshotOtherVersion, needsHypervisor && !hasHypervisor(host, snapshot.GetHypervisor(), snapshot.GetImage().GetVersion()))
	return snapshot
}
