package refusals

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world/newest"
)

// hasFree reports whether a host has the vCPUs and the memory for a spec. own, if not nil, is a placement on that host
// that the spec replaces.
func (p *prediction) hasFree(node *logv1.Node, spec *blixardv1.VMSpec, own *logv1.Placement) bool {
	used := node.GetHost().GetAllocated()
	usedByOthers := &logv1.Resources{
		Vcpus:     used.GetVcpus() - own.GetVcpus(),
		MemoryMib: used.GetMemoryMib() - own.GetMemoryMib(),
		GrowthMib: used.GetGrowthMib() - own.GetGrowthMib(),
	}
	withoutOwn := &logv1.Node{Host: &logv1.HostState{Facts: node.GetHost().GetFacts(), Allocated: usedByOthers}}
	return fit.HasFree(withoutOwn, p.Meta().Settings, fit.SizeOf(spec))
}

// cannotFit reports whether a host lacks the vCPUs, the memory, the CPU model or a label for a spec.
func (p *prediction) cannotFit(n *logv1.Node, spec *blixardv1.VMSpec, own *logv1.Placement) bool {
	return !p.hasFree(n, spec, own) || !fit.HasLabels(n, &logv1.VM{Spec: spec}) || !fit.HasCPU(n, spec)
}

// freeMiB returns the disk space of a node that nothing reserves. The node may be nil.
func freeMiB(n *logv1.Node) uint64 {
	capacity := n.GetHost().GetFacts().GetCapacity().GetDiskMib()
	reserved := n.GetHost().GetAllocated().GetDiskMib()
	if reserved > capacity {
		return 0
	}
	return capacity - reserved
}

// lacksHosts reports whether the cluster has fewer hosts than a number of copies needs.
func (p *prediction) lacksHosts(copyCount uint32) bool {
	return copyCount > 1 && int(copyCount) > newest.Count(p.Records, func(n *logv1.Node) bool { return n.Host != nil })
}

func hasHypervisor(n *logv1.Node, kind blixardv1.Hypervisor, version string) bool {
	return slices.ContainsFunc(n.GetHost().GetFacts().GetHypervisors(), func(f *logv1.HypervisorFact) bool {
		return f.Hypervisor == kind && f.Version == version
	})
}
