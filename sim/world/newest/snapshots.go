package newest

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// HasGuestOf reports whether a VM would start the guest of a snapshot, with its writable layer.
func HasGuestOf(vm *logv1.VM, snapshot *logv1.VMSnapshot) bool {
	layer := vm.Spec.GetBoot().GetProgram().GetWritableLayer()
	return HasSystemOf(vm, snapshot) && layer == snapshot.Spec.GetBoot().GetProgram().GetWritableLayer()
}

// HasSystemOf is like HasGuestOf, but ignores the writable layer.
func HasSystemOf(vm *logv1.VM, snapshot *logv1.VMSnapshot) bool {
	return vm.Runner.GetStorePath() == snapshot.Runner.GetStorePath() && logv1.Equal(guestOf(vm.Spec), guestOf(snapshot.Spec))
}

// CanRevertTo reports whether an earlier generation of a VM has the system, the ports and the service of a snapshot.
func CanRevertTo(g *logv1.Generation, snapshot *logv1.VMSnapshot) bool {
	isEqual := func(a, b *blixardv1.Interface) bool { return logv1.Equal(a, b) }
	hasEndpoints := g.Spec.Service == snapshot.Spec.Service && slices.EqualFunc(g.Spec.Interfaces, snapshot.Spec.Interfaces, isEqual)
	hasSystem := HasSystemOf(&logv1.VM{Spec: g.Spec, Runner: g.Runner}, snapshot)
	return g.SpecGeneration == snapshot.SpecGeneration || (hasSystem && hasEndpoints)
}

// guestOf returns the part of a spec that a revert restores (docs/snapshots.md).
func guestOf(s *blixardv1.VMSpec) *blixardv1.VMSpec {
	guest := logv1.Clone(&blixardv1.VMSpec{
		Hypervisor: s.Hypervisor, Machine: s.Machine, Vcpus: s.Vcpus, MemoryBytes: s.MemoryBytes, Source: s.Source,
		MemoryReservationBytes: s.MemoryReservationBytes, VcpuReservation: s.VcpuReservation,
		Interfaces: s.Interfaces, Volumes: s.Volumes, Shares: s.Shares, Devices: s.Devices, Secrets: s.Secrets, Health: s.Health,
	})
	for _, nic := range guest.NetworkInterfaces() {
		nic.Ports = nil
		nic.Aliases = nil
	}
	for _, disk := range guest.GetBoot().GetDisks() {
		disk.SizeBytes = 0
	}
	if program := guest.GetBoot().GetProgram(); program != nil {
		program.WritableLayer = 0
		program.KeptWritableLayers = nil
	}
	return guest
}
