package record

import (
	"slices"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// HasFinished reports whether a VM has exited by itself, and its restart policy does not restart it.
func HasFinished(vm *logv1.VM) bool {
	return vm.Run && vm.FinishedRun != 0 && vm.FinishedRun == vm.RunGeneration
}

// HasEnded reports whether a VM's phase is STOPPED or FAILED.
func HasEnded(vm *logv1.VM) bool { return isEnd(vm.GetStatus().GetPhase()) }

func isEnd(phase logv1.Phase) bool {
	return phase == logv1.Phase_PHASE_STOPPED || phase == logv1.Phase_PHASE_FAILED
}

// NeedsHost reports whether a VM waits to be placed.
func NeedsHost(vm *logv1.VM) bool {
	return vm.Placement == nil && vm.Run && !vm.Deleting && !HasFinished(vm)
}

// WrittenSpec returns a VM's spec as its user wrote it, without defaults.
func WrittenSpec(vm *logv1.VM) *blixardv1.VMSpec {
	if vm.GetWrittenSpec() != nil {
		return vm.WrittenSpec
	}
	return vm.GetSpec()
}

// IsMigrating reports whether a VM has a live migration that has not yet switched or been
// cancelled.
func IsMigrating(vm *logv1.VM) bool {
	m := vm.GetMigration()
	switch m.GetState() {
	case logv1.MigrationState_MIGRATION_STATE_PREPARING, logv1.MigrationState_MIGRATION_STATE_SENDING, logv1.MigrationState_MIGRATION_STATE_HANDED_OVER:
		return true
	}
	return false
}

// IsMigratingOffline reports whether an offline move is in progress.
func IsMigratingOffline(vm *logv1.VM) bool {
	return vm.GetMigration().GetState() == logv1.MigrationState_MIGRATION_STATE_LEAVING
}

// HasOpenMigration reports whether a live or offline move is unfinished, including its cleanup.
func HasOpenMigration(vm *logv1.VM) bool {
	switch vm.GetMigration().GetState() {
	case logv1.MigrationState_MIGRATION_STATE_UNSPECIFIED, logv1.MigrationState_MIGRATION_STATE_DONE, logv1.MigrationState_MIGRATION_STATE_FAILED:
		return false
	}
	return true
}

// PlacementOn returns the VM's active or standby placement on a node, or nil.
func PlacementOn(vm *logv1.VM, node uint64) *logv1.Placement {
	if p := vm.GetPlacement(); p != nil && p.NodeId == node {
		return p
	}
	if p := vm.GetMigration().GetOther(); p != nil && p.NodeId == node {
		return p
	}
	return nil
}

// IsMigrationStandbyOn reports whether node has the VM's standby placement, which has no right to run. The
// standby is a migration's target before the switch, and its source afterwards.
func IsMigrationStandbyOn(vm *logv1.VM, node uint64) bool {
	p := vm.GetMigration().GetOther()
	return p != nil && p.NodeId == node
}

// EnforcedLease returns the class of the lease that certainly ends a VM on a host where it is placed.
func EnforcedLease(vm *logv1.VM, node *logv1.Node) logv1.LeaseClass {
	// The guest of a standby never runs.
	mayOutliveShim := vmspec.MayOutliveShim(vm.Spec, node.GetHost().GetFacts())
	if mayOutliveShim && !IsMigrationStandbyOn(vm, node.Id) {
		return logv1.LeaseClass_LEASE_CLASS_NONE
	}
	return PlacementOn(vm, node.Id).Lease
}

// HypervisorOf returns the hypervisor of a placed VM. A Nix runner's hypervisor takes precedence.
func HypervisorOf(vm *logv1.VM) blixardv1.Hypervisor {
	if h := vm.GetRunner().GetHypervisor(); vmspec.NixBuilt(vm.Spec) && h != blixardv1.Hypervisor_HYPERVISOR_UNSPECIFIED {
		return h
	}
	return vm.Placement.GetHypervisor()
}

// SameIncarnation reports whether two incarnations are equal. nil equals the zero value.
func SameIncarnation(a, b *logv1.Incarnation) bool {
	return a.GetGeneration() == b.GetGeneration() && a.GetIndex() == b.GetIndex()
}

// IsNewer reports whether incarnation a is later than b.
func IsNewer(a, b *logv1.Incarnation) bool {
	if a.GetGeneration() != b.GetGeneration() {
		return a.GetGeneration() > b.GetGeneration()
	}
	return a.GetIndex() > b.GetIndex()
}

// SpecArtifacts returns the artifacts that a spec refers to.
func SpecArtifacts(spec *blixardv1.VMSpec) (list []*blixardv1.ImageRef) {
	img := spec.GetBoot()
	for _, a := range []*blixardv1.ImageRef{img.GetKernel(), img.GetInitrd()} {
		if a != nil {
			list = append(list, a)
		}
	}
	for _, d := range img.GetDisks() {
		if d.Source != nil {
			list = append(list, d.Source)
		}
	}
	return append(list, bootspec.NixArtifacts(spec)...)
}

// InputArtifacts returns the artifacts of a spec and the lock file of its pins.
func InputArtifacts(spec *blixardv1.VMSpec, pins *logv1.Pins) []*blixardv1.ImageRef {
	list := SpecArtifacts(spec)
	if pins.GetLock() != nil {
		list = append(list, pins.Lock)
	}
	return list
}

// IsTryingKernel reports whether the newest attempt of a VM has a new kernel, which has not booted yet.
func IsTryingKernel(vm *logv1.VM) bool {
	return vm.FallbackKernel != nil && vm.Status.GetKernel() == bootspec.KernelIDOf(vm.Spec)
}

// AwaitsFallbackKernel reports whether a VM has returned to its previous kernel, and has not been started with that yet.
func AwaitsFallbackKernel(vm *logv1.VM) bool {
	failed := vm.KernelFailure.GetKernel()
	if failed == "" || failed == bootspec.KernelIDOf(vm.Spec) {
		return false
	}

	// The status keeps the kernel of an earlier attempt if a start has failed early.
	failure := vm.Status.GetLastFailure()
	hasJustFailed := failure.GetUnbootedKernel() == failed && failure.Attempt == vm.Status.Attempt
	return hasJustFailed || failed == vm.Status.GetKernel()
}

// ImageMounts returns the volumes that a VM has because of its image.
func ImageMounts(vm *logv1.VM) (mounts []*blixardv1.VolumeMount) {
	for _, m := range vm.GetSpec().GetVolumes() {
		if IsImageVolume(vm, m.Volume) {
			mounts = append(mounts, m)
		}
	}
	return mounts
}

// IsImageVolume reports whether a volume of a VM's spec is there because of its image.
func IsImageVolume(vm *logv1.VM, name string) bool {
	isNamed := func(m *blixardv1.VolumeMount) bool { return m.Volume == name }
	namesIt := func(container bootspec.Container) bool { return slices.ContainsFunc(container.Spec.Volumes, isNamed) }
	return vmspec.NamesImages(vm.WrittenSpec) && !slices.ContainsFunc(bootspec.Containers(vm.WrittenSpec), namesIt)
}

// HostPorts returns the host ports that the flake of a spec forwards, sorted.
func HostPorts(spec *blixardv1.VMSpec) (list []*logv1.HostPort) {
	for _, p := range spec.GetFlake().GetConfig().GetPorts() {
		list = append(list, &logv1.HostPort{Port: p.HostPort, Protocol: vmspec.ProtocolOf(p)})
	}
	return UnionPorts(list)
}

// UnionPorts returns each port of the lists once, sorted.
func UnionPorts(lists ...[]*logv1.HostPort) []*logv1.HostPort {
	all := slices.Concat(lists...)
	slices.SortFunc(all, func(a, b *logv1.HostPort) int { return int(vmspec.PortNumber(a)) - int(vmspec.PortNumber(b)) })
	return slices.CompactFunc(all, func(a, b *logv1.HostPort) bool { return vmspec.PortNumber(a) == vmspec.PortNumber(b) })
}

// IsVolumeMigrating reports whether a volume is being copied to another host.
func IsVolumeMigrating(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(v.GetCopies(), func(c *logv1.VolumeCopy) bool { return c.IsArriving() })
}

// IsTiedByShare reports whether a VM uses a directory that only one host has.
func IsTiedByShare(vm *logv1.VM) bool { return vm.ShareNodeId != 0 && !vm.UsesSharedPaths }
