package newest

import (
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// HasGuestOf reports whether a VM would start the guest of a snapshot, with its writable layer.
func HasGuestOf(vm *logv1.VM, snapshot *logv1.VMSnapshot) bool {
	return HasSystemOf(vm, snapshot) && slices.Equal(record.WritableLayers(vm.Spec), record.WritableLayers(snapshot.Spec))
}

// HasSystemOf is like HasGuestOf, but ignores the writable layer. Both ignore the kernel of containers, which a revert
// replaces without a new generation.
func HasSystemOf(vm *logv1.VM, snapshot *logv1.VMSnapshot) bool {
	spec := vmspec.WithKernelOf(vm.Spec, snapshot.Spec.GetBoot())
	return vm.Runner.GetStorePath() == snapshot.Runner.GetStorePath() && logv1.Equal(guestOf(spec), guestOf(snapshot.Spec))
}

// CanRevertTo reports whether an earlier generation of a VM has the system, the ports, the domains and the service of a snapshot.
func CanRevertTo(g *logv1.Generation, snapshot *logv1.VMSnapshot) bool {
	hasEndpoints := slices.EqualFunc(bootspec.Containers(g.Spec), bootspec.Containers(snapshot.Spec), func(a, b bootspec.Container) bool {
		return logv1.Equal(endpointsOf(a.Spec), endpointsOf(b.Spec))
	})
	hasSystem := HasSystemOf(&logv1.VM{Spec: g.Spec, Runner: g.Runner}, snapshot)
	return g.SpecGeneration == snapshot.SpecGeneration || (hasSystem && hasEndpoints)
}

func endpointsOf(container *blixardv1.VMSpec) *blixardv1.VMSpec {
	return &blixardv1.VMSpec{Service: container.Service, Domains: container.Domains, Interfaces: container.Interfaces}
}

// guestOf returns the part of a spec that a revert restores (docs/spec/snapshots.md).
func guestOf(s *blixardv1.VMSpec) *blixardv1.VMSpec {
	guest := proto.CloneOf(&blixardv1.VMSpec{
		Hypervisor:             s.Hypervisor,
		Machine:                s.Machine,
		Vcpus:                  s.Vcpus,
		MemoryBytes:            s.MemoryBytes,
		Source:                 s.Source,
		MemoryReservationBytes: s.MemoryReservationBytes,
		VcpuReservation:        s.VcpuReservation,
		Interfaces:             s.Interfaces,
		Volumes:                s.Volumes,
		Shares:                 s.Shares,
		Devices:                s.Devices,
		Secrets:                s.Secrets,
		Health:                 s.Health,
	})
	vmspec.EditContainers(guest, func(container bootspec.Container) { clearLiveFields(container.Spec) })
	return guest
}

// clearLiveFields clears the fields of a container that may differ from those of a snapshot.
func clearLiveFields(guest *blixardv1.VMSpec) {
	guest.Service = ""
	guest.Domains = nil
	guest.CpuShares = 0
	guest.RestartPolicy = 0
	guest.MaxRestarts = 0
	guest.StopGrace = nil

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
}
