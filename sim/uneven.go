package sim

import (
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// missingFeature returns what a machine lacks in a world with Mix.Uneven, or "". The first machine has
// everything.
func (m *Machine) missingFeature() string {
	if !m.w.mix.Uneven || m.softwareIndex() == 1 {
		return ""
	}
	features := []string{"Nix", "bridges", "KVM", "QEMU", ""}
	return features[(uint64(m.softwareIndex())+m.w.cfg.Seed)%uint64(len(features))]
}

// removeFeature takes the missing feature out of a machine's facts.
func (m *Machine) removeFeature(f *logv1.HostFacts) *logv1.HostFacts {
	switch m.missingFeature() {
	case "Nix":
		f.Nix = false
	case "bridges":
		f.Bridges = false
	case "KVM":
		f.Kvm.Usable, f.Hypervisors[0].Kvm = false, false
	case "QEMU":
		f.Hypervisors = f.Hypervisors[1:]
	}
	return f
}

// hasFeatures reports whether a host has the Nix, bridges, KVM and hypervisor that a VM needs.
func hasFeatures(n *logv1.Node, vm *logv1.VM) bool {
	f, s := n.GetHost().GetFacts(), vm.Spec
	if !f.GetBridges() && slices.ContainsFunc(s.Networks, func(i *logv1.Interface) bool { return i.GetNetwork() != "" }) {
		return false
	}
	if s.GetNixos() == nil && s.GetFlake() == nil {
		return slices.ContainsFunc(f.GetHypervisors(), func(h *logv1.HypervisorFact) bool {
			return h.Hypervisor == cmp.Or(s.Hypervisor, logv1.Hypervisor_HYPERVISOR_QEMU)
		})
	}
	// Nix brings the hypervisor, and only QEMU runs without KVM.
	return f.GetNix() && (f.GetKvm().GetUsable() || cmp.Or(s.Hypervisor, logv1.Hypervisor_HYPERVISOR_QEMU) == logv1.Hypervisor_HYPERVISOR_QEMU)
}
