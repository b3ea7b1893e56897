package placement

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// A guest reads the features of its CPU once, and crashes if a move takes one away. Under KVM it sees the CPU of its
// host, so both hosts of a live move need the same. With VMSpec.cpu_model, both need only support that model, which
// package schedule checks as for any placement. The guest still sees the vendor of its host, and relies on that
// vendor's instructions for system calls.

// whyCPUsDiffer returns the difference between the CPUs of two hosts that prevents the live migration of a VM, or "".
// If a CPU model would help, the reason names one.
func whyCPUsDiffer(vm *logv1.VM, from, to *logv1.Node) string {
	source := cpuOf(from)
	target := cpuOf(to)
	switch {
	case !usesKVM(from): // the version of QEMU determines an emulated CPU
		return ""
	case source.GetVendor() != target.GetVendor():
		return text.CPUVendorDiffers.With(from.Name)
	case vm.Spec.GetCpuModel() != "", source.GetId() == target.GetId():
		return ""
	}

	kind := hypervisor.Get(record.HypervisorOf(vm))
	hasModels := kind != nil && kind.Answer(logv1.Capability_CAPABILITY_CPU_MODELS) == hypervisor.Yes
	if common := commonCPU(source, target); hasModels && common.Model != "" {
		return text.CPUDiffersUseModel.With(from.Name, vm.Name, common.String())
	}
	return text.CPUDiffers.With(from.Name)
}

// commonCPU returns the model with the most features that two hosts support, and all mitigations that both have.
// Without such a model, the result is the zero value.
func commonCPU(a, b *logv1.HostCPU) bootspec.CPU {
	// Hosts are not trusted, and a user pastes the result into a shell. They also must not make this search slow.
	const maxModels = 256
	models := a.GetModels()[:min(len(a.GetModels()), maxModels)]
	best := slices.IndexFunc(models, func(model string) bool {
		return slices.Contains(b.GetModels(), model) && bootspec.IsVersionedCPUModel(model)
	})
	if best < 0 {
		return bootspec.CPU{}
	}

	common := bootspec.CPU{Model: models[best]}
	for _, flag := range bootspec.Mitigations {
		if slices.Contains(a.Mitigations, flag) && slices.Contains(b.Mitigations, flag) {
			common.Mitigations = append(common.Mitigations, flag)
		}
	}
	return common
}

func usesKVM(n *logv1.Node) bool { return n.GetHost().GetFacts().GetKvm().GetUsable() }

func cpuOf(n *logv1.Node) *logv1.HostCPU { return n.GetHost().GetFacts().GetCpu() }

func cpuClass(n *logv1.Node) string { return "cpu " + cpuOf(n).GetId() }

func cpuVendorClass(n *logv1.Node) string { return "cpu vendor " + cpuOf(n).GetVendor() }
