// Package fit has the checkers' own rules for whether a host suits a VM. They share no code with the scheduler.
package fit

import (
	"cmp"
	"math"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// ReservedMiB returns the disk space that a file of a volume must reserve. The volume may be nil.
func ReservedMiB(v *logv1.ClusterVolume, sizeMiB uint64) uint64 {
	return uint64(math.Ceil(float64(sizeMiB) * 1000 / float64(cmp.Or(v.GetOvercommitMilli(), 1000))))
}

// HasFree reports whether a host has so many free CPUs, with overcommit, and so much free memory.
func HasFree(n *logv1.Node, s *logv1.Settings, vcpus uint32, memoryMiB uint64) bool {
	c := n.GetHost().GetFacts().GetCapacity()
	a := n.GetHost().GetAllocated()
	return uint64(a.GetVcpus()+vcpus)*1000 <= uint64(c.GetVcpus())*uint64(s.GetVcpuOvercommitMilli()) && a.GetMemoryMib()+memoryMiB <= c.GetMemoryMib()
}

// HasLabels reports whether a host has the labels that a VM requires.
func HasLabels(n *logv1.Node, vm *logv1.VM) bool {
	for k, v := range vm.Spec.Require { // any order: all must fit
		if n.GetHost().GetFacts().GetLabels()[k] != v {
			return false
		}
	}
	return true
}

// HasFeatures reports whether a host has the Nix, bridges, KVM and hypervisor that a VM needs.
func HasFeatures(n *logv1.Node, vm *logv1.VM) bool {
	f := n.GetHost().GetFacts()
	s := vm.Spec
	for i, w := range s.NetworkInterfaces() {
		needsRoot := w.Send != nil || w.Receive != nil || cmp.Or(s.Hypervisor, blixardv1.Hypervisor_HYPERVISOR_QEMU) != blixardv1.Hypervisor_HYPERVISOR_QEMU
		if a := vm.Attachments[i]; IsBridged(a) && !f.GetBridges() || IsRouted(a) && !canRoute(n, needsRoot) {
			return false
		}
	}
	if s.GetNixos() == nil && s.GetFlake() == nil {
		return slices.ContainsFunc(f.GetHypervisors(), func(h *logv1.HypervisorFact) bool {
			return h.Hypervisor == cmp.Or(s.Hypervisor, blixardv1.Hypervisor_HYPERVISOR_QEMU)
		})
	}
	if c := s.GetFlake().GetConfig(); c.GetNeedsBridgeHelper() && !f.GetBridgeHelper() ||
		slices.ContainsFunc(c.GetHostLinks(), func(link string) bool { return !slices.Contains(f.GetLinks(), link) }) {
		return false
	}
	if s.Copies > 1 && len(bootspec.OwnDisks(s)) > 0 && !f.GetDiskFiles() {
		return false
	}
	// Nix brings the hypervisor, and only QEMU runs without KVM.
	return f.GetNix() && (f.GetKvm().GetUsable() || cmp.Or(s.Hypervisor, blixardv1.Hypervisor_HYPERVISOR_QEMU) == blixardv1.Hypervisor_HYPERVISOR_QEMU)
}

// IsRouted reports whether an attachment is on a routed network.
func IsRouted(a *logv1.Attachment) bool { return a.Address6 != "" }

// IsBridged reports whether an attachment is on a bridge.
func IsBridged(a *logv1.Attachment) bool { return !IsRouted(a) }

func canRoute(n *logv1.Node, needsRoot bool) bool {
	mode := n.GetHost().GetNetwork().GetMode()
	return mode == logv1.NetworkMode_NETWORK_MODE_ROOT || mode == logv1.NetworkMode_NETWORK_MODE_ROOTLESS && !needsRoot
}

// MayBeCutOff reports whether a VM is on a routed network, and a host can't reach another one that responds and has VMs.
func MayBeCutOff(n *logv1.Node, vm *logv1.VM, nodes func(uint64) *logv1.Node) bool {
	return slices.ContainsFunc(vm.Attachments[:len(vm.Spec.NetworkInterfaces())], IsRouted) &&
		slices.ContainsFunc(n.GetHost().GetNetwork().GetUnreachablePeers(), func(id uint64) bool {
			return Responds(nodes(id)) && nodes(id).Host.Instances > 0
		})
}

// Responds reports whether a host has an active epoch, and is not suspect.
func Responds(n *logv1.Node) bool {
	return n.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && !n.Host.Suspect
}

// HasFreePortsAndDevices reports whether the VMs on a host leave the ports, interfaces and devices that vm
// needs.
func HasFreePortsAndDevices(v *cluster.State, n *logv1.Node, vm *logv1.VM) bool {
	free := map[string]int{} // devices, by kind and by address
	for _, d := range n.GetHost().GetFacts().GetDevices() {
		free[d.Kind]++
		free[d.Address]++
	}
	var ports []uint32
	for _, p := range vm.Spec.GetFlake().GetConfig().GetPorts() {
		ports = append(ports, p.HostPort)
	}
	ok := true
	for _, beside := range nodesSharingPorts(v, n) {
		v.Placed(beside.Id, func(o *logv1.VM) bool {
			for _, p := range []*logv1.Placement{o.GetPlacement(), o.GetMigration().GetOther()} {
				if p.GetNodeId() != beside.Id {
					continue
				}
				for _, name := range vmspec.HostInterfaces(vm.Spec) {
					ok = ok && (beside != n || !slices.Contains(vmspec.HostInterfaces(o.Spec), name))
				}
				for _, d := range p.Devices {
					if beside == n {
						free[d.Kind]--
						free[d.Address]--
					}
				}
				ok = ok && !slices.ContainsFunc(p.Ports, func(h *logv1.HostPort) bool { return slices.Contains(ports, h.Port) })
			}
			return true
		})
	}
	for _, address := range vm.Spec.GetFlake().GetConfig().GetPciDevices() {
		ok = ok && free[address] > 0
	}
	for _, d := range vm.Spec.Devices {
		ok = ok && free[d.Kind] >= int(max(1, d.Count))
	}
	return ok
}

// nodesSharingPorts returns n and the other nodes on its machine.
func nodesSharingPorts(v *cluster.State, n *logv1.Node) []*logv1.Node {
	list := []*logv1.Node{n}
	space := n.GetHost().GetFacts().GetPortSpace()
	if space == "" {
		return list
	}
	v.Nodes(func(o *logv1.Node) bool {
		if o.Id != n.Id && o.GetHost().GetFacts().GetPortSpace() == space {
			list = append(list, o)
		}
		return true
	})
	return list
}
