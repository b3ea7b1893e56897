package refusals

import (
	"cmp"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
)

// hasFree reports whether a host has the vCPUs and the memory for a spec. own, if not nil, is a placement on that host that the spec replaces.
func (p *prediction) hasFree(n *logv1.Node, spec *blixardv1.VMSpec, own *logv1.Placement) bool {
	used := n.GetHost().GetAllocated()
	rest := &logv1.Node{Host: &logv1.HostState{Facts: n.GetHost().GetFacts(), Allocated: &logv1.Resources{
		Vcpus: used.GetVcpus() - own.GetVcpus(), MemoryMib: used.GetMemoryMib() - own.GetMemoryMib()}}}
	return fit.HasFree(rest, p.Meta().Settings, cmp.Or(spec.GetVcpus(), 1), cmp.Or(spec.MemoryMiB(), 512))
}

// cannotFit reports whether a host lacks the vCPUs, the memory or a label for a spec.
func (p *prediction) cannotFit(n *logv1.Node, spec *blixardv1.VMSpec, own *logv1.Placement) bool {
	return !p.hasFree(n, spec, own) || !fit.HasLabels(n, &logv1.VM{Spec: spec})
}

// surelyFits reports whether a host suits a spec. Only a process without networks and data can have no other obstacle than those of cannotFit.
func (p *prediction) surelyFits(n *logv1.Node, spec *blixardv1.VMSpec, own *logv1.Placement) bool {
	if n.GetHost().GetFacts().GetDiskHangs() {
		return false
	}
	isPlain := spec.GetProcess() != nil && len(spec.NetworkInterfaces())+len(spec.Volumes)+len(spec.Devices)+len(spec.Shares) == 0
	return isPlain && !p.cannotFit(n, spec, own) && freeMiB(n) > 0 && n.Host.Facts.GetDiskShortage() == nil &&
		fit.HasFeatures(n, &logv1.VM{Spec: &blixardv1.VMSpec{Hypervisor: blixardv1.Hypervisor_HYPERVISOR_PROCESS}})
}
