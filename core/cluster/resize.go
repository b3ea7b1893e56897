package cluster

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A VM is resized by an ordinary update. A memory change is immediate if the guest has a balloon and
// was started with at least that much memory. Other changes take effect at the next start. The
// placement reserves the larger of both sizes, because a guest can take memory back from its
// balloon.

// generationBeforeResize returns the running generation of a VM if it differs from the newest spec
// only in memory, vCPUs, published ports and aliases, or nil. Such a VM can migrate live, with the size that it runs with.
func (s *State) generationBeforeResize(vm *logv1.VM) *logv1.Generation {
	if vm.RestartWhenBuilt { // the VM is about to restart
		return nil
	}
	running := vm.GetStatus().GetSpecGeneration()
	if running == vm.SpecGeneration {
		return nil
	}

	for _, generation := range s.History(vm.Name) {
		if generation.SpecGeneration == running && differsOnlyInSize(generation, vm) {
			return generation
		}
	}
	return nil
}

// differsOnlyInSize reports whether a generation has the same guest and build as the newest spec of a VM, once it is resized.
func differsOnlyInSize(generation *logv1.Generation, vm *logv1.VM) bool {
	resized := clone(generation.Spec)
	resized.MemoryReservationBytes = vm.Spec.GetMemoryReservationBytes()
	resized.VcpuReservation = vm.Spec.GetVcpuReservation()
	if !vmspec.NixBuilt(vm.Spec) { // otherwise the size is part of the build
		resized.MemoryBytes = vm.Spec.GetMemoryBytes()
		resized.Vcpus = vm.Spec.GetVcpus()
	}

	hasSameBuild := logv1.Equal(generation.Pins, vm.Pins) && generation.Runner.GetStorePath() == vm.Runner.GetStorePath()
	return vmspec.SameGuest(resized, vm.Spec) && hasSameBuild
}

// NeedsNoRestart reports whether the newest spec of a VM is in effect, although its guest was started with an earlier one.
func (s *State) NeedsNoRestart(vm *logv1.VM) bool {
	running := s.generationBeforeResize(vm)
	if running == nil {
		return false
	}
	return vm.Status.Phase == logv1.Phase_PHASE_RUNNING && vmspec.SameGuest(running.Spec, vm.Spec)
}

// describeResize returns how the running guest's size differs from the newest spec, or "".
func (s *State) describeResize(vm *logv1.VM) string {
	status := vm.GetStatus()
	hasGuest := status.GetPhase() == logv1.Phase_PHASE_RUNNING || status.GetPhase() == logv1.Phase_PHASE_PAUSED
	if !hasGuest {
		return ""
	}

	var differences []string
	if memory := record.DescribeMemory(vm); memory != "" {
		differences = append(differences, "memory: "+memory)
	}

	history := s.History(vm.Name)
	i := slices.IndexFunc(history, func(g *logv1.Generation) bool { return g.SpecGeneration == status.SpecGeneration })
	if i < 0 || status.SpecGeneration == vm.SpecGeneration {
		return strings.Join(differences, "; ")
	}

	running := history[i].Spec
	hasBalloon := status.BootedMemoryMib != 0
	if !hasBalloon && running.MemoryMiB() != vm.Spec.MemoryMiB() {
		differences = append(differences, fmt.Sprintf("the VM runs with %d MiB of memory and without a balloon, "+
			"so the new size of %d MiB takes effect at the next start", running.MemoryMiB(), vm.Spec.MemoryMiB()))
	}
	if running.GetMemoryReservationBytes() != vm.Spec.MemoryReservationBytes {
		differences = append(differences, "the new memory reservation protects the VM only from its next start")
	}
	if running.GetVcpus() != vm.Spec.Vcpus {
		differences = append(differences, fmt.Sprintf("the number of vCPUs changes from %d to %d at the next start", running.Vcpus, vm.Spec.Vcpus))
	}
	return strings.Join(differences, "; ")
}
