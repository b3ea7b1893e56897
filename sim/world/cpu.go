package world

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// CPUModels are the values of VMSpec.cpu_model that clients use. Each machine supports the first, and only those
// with the newest CPU support the last.
var CPUModels = []string{"Old-v1", "Old-v1,+ssbd", "New-v2,+ssbd,+md-clear"}

// cpu returns the CPU of a machine. Without MixedCPUs, that is the newest.
func (m *Machine) cpu() *logv1.HostCPU {
	cpu := &logv1.HostCPU{Id: "new", Vendor: "Intel", Models: []string{"New-v2", "Old-v1"}, Mitigations: []string{"ssbd", "md-clear"}}
	if !m.w.Config.MixedCPUs {
		return cpu
	}

	switch m.softwareIndex() % 5 {
	case 2:
		cpu.Id = "old"
		cpu.Models = []string{"Old-v1"}
	case 4:
		cpu.Id = "new, with old microcode"
		cpu.Mitigations = nil
	case 0:
		cpu.Id = "other"
		cpu.Vendor = "AMD"
	}
	return cpu
}

// VisibleCPU describes the CPU that a guest sees. A guest can't continue where that is another.
func (g *Guest) VisibleCPU() string {
	host := g.Machine.cpu()
	switch model := g.Spec.GetCpuModel(); {
	case g.Machine.missingFeature() == "KVM":
		return "emulated " + model
	case model == "":
		return host.Id
	default:
		return model + " of " + host.Vendor
	}
}
