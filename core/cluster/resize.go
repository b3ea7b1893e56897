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
	for _, g := range s.History(vm.Name) {
		if g.SpecGeneration != vm.GetStatus().GetSpecGeneration() || g.SpecGeneration == vm.SpecGeneration {
			continue
		}

		resized := clone(g.Spec)
		if !vmspec.NixBuilt(vm.Spec) { // otherwise the size is part of the build
			resized.MemoryBytes = vm.Spec.GetMemoryBytes()
			resized.Vcpus = vm.Spec.GetVcpus()
		}
		hasSameBuild := logv1.Equal(g.Pins, vm.Pins) && g.Runner.GetStorePath() == vm.Runner.GetStorePath()
		if vmspec.SameGuest(resized, vm.Spec) && hasSameBuild {
			return g
		}
	}
	return nil
}

// NeedsNoRestart reports whether the newest spec of a VM is in effect, although its guest was started with an earlier one.
func (s *State) NeedsNoRestart(vm *logv1.VM) bool {
	g := s.generationBeforeResize(vm)
	return g != nil && vm.Status.Phase == logv1.Phase_PHASE_RUNNING && vmspec.SameGuest(g.Spec, vm.Spec)
}

// describeResize returns how the running guest's size differs from the newest spec, or "".
func (s *State) describeResize(vm *logv1.VM) string {
	st := vm.GetStatus()
	if p := st.GetPhase(); p != logv1.Phase_PHASE_RUNNING && p != logv1.Phase_PHASE_PAUSED {
		return ""
	}

	var list []string
	if m := record.DescribeMemory(vm); m != "" {
		list = append(list, "memory: "+m)
	}

	history := s.History(vm.Name)
	i := slices.IndexFunc(history, func(g *logv1.Generation) bool { return g.SpecGeneration == st.SpecGeneration })
	if i < 0 || st.SpecGeneration == vm.SpecGeneration {
		return strings.Join(list, "; ")
	}

	was := history[i].Spec
	if st.BootedMemoryMib == 0 && was.MemoryMiB() != vm.Spec.MemoryMiB() {
		list = append(list, fmt.Sprintf("the VM runs with %d MiB of memory and without a balloon, "+
			"so the new size of %d MiB takes effect at the next start", was.MemoryMiB(), vm.Spec.MemoryMiB()))
	}
	if was.GetVcpus() != vm.Spec.Vcpus {
		list = append(list, fmt.Sprintf("the number of vCPUs changes from %d to %d at the next start", was.Vcpus, vm.Spec.Vcpus))
	}
	return strings.Join(list, "; ")
}
