package check

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// fitsNowhere reports whether no usable host has enough free resources for a VM, by a simple sum. If
// now is set, a host also needs an active epoch.
func (w *env) fitsNowhere(v *cluster.State, vm *logv1.VM, now bool) bool {
	if now && v.Meta().Unsettled && (slices.ContainsFunc(vm.Attachments, isBridged) || w.Backup.VMByUID(vm.Uid) != nil) {
		return true
	}
	if staysOnHost(vm) && w.disks.lacksDisk(w, vm) && vm.GetStatus().GetReason() == "DiskMissing" {
		return true // its owner is to decide
	}
	ok, vcpus, memory := true, vm.Spec.Vcpus, vm.Spec.MemoryMib
	disk, only := max(reservedDisk(vm.Spec, v.Settings()), plainDiskMiB(vm.Spec)), [][]uint64(nil)
	for _, m := range vm.Spec.Volumes {
		switch vol := v.Volume(m.Volume); vol.GetNodeId() {
		case 0:
			disk += vol.GetSpec().GetSizeMib()
		default:
			only = append(only, hostsOf(v, vm, vol))
		}
	}
	for _, d := range vm.Disks {
		if (d.TakeOver != "" || d.Made && staysOnHost(vm)) && v.Node(d.NodeId) != nil {
			only = append(only, []uint64{d.NodeId})
		}
	}
	if vm.Runner == nil {
		for _, g := range slices.Backward(v.History(vm.Name)) {
			if g.Runner != nil { // this spec runs until the newest is built
				vcpus, memory = max(vcpus, g.Spec.Vcpus), max(memory, g.Spec.MemoryMib)
				break
			}
		}
	}
	v.Nodes(func(n *logv1.Node) bool {
		c, a := n.GetHost().GetFacts().GetCapacity(), n.GetHost().GetAllocated()
		if vm.Restore != nil && vm.Restore.NodeId != n.Id {
			return true // the snapshot is on another host
		}
		if n.Host == nil || n.Cordoned || n.Host.Suspect || slices.Contains(w.StillBroken, w.ByID(n.Id)) ||
			now && n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
			return true
		}
		fits := hasFree(n, v.Settings(), vcpus, memory) && a.GetDiskMib()+disk <= c.GetDiskMib() &&
			!slices.ContainsFunc(only, func(ids []uint64) bool { return !slices.Contains(ids, n.Id) }) && hasFreePortsAndDevices(v, n, vm) &&
			hasLabels(n, vm) && hasFeatures(n, vm) && !mayBeCutOff(n, vm, v.Node) && (len(vm.Spec.Shares) == 0 || w.ByID(n.Id).CanServeShares(vm.Spec.Shares))
		ok = ok && !fits
		return true
	})
	return ok
}

// hasFree reports whether a host has so many free CPUs, with overcommit, and so much free memory.
func hasFree(n *logv1.Node, s *logv1.Settings, vcpus uint32, memoryMiB uint64) bool {
	c, a := n.GetHost().GetFacts().GetCapacity(), n.GetHost().GetAllocated()
	return uint64(a.GetVcpus()+vcpus)*1000 <= uint64(c.GetVcpus())*uint64(s.GetVcpuOvercommitMilli()) && a.GetMemoryMib()+memoryMiB <= c.GetMemoryMib()
}

// hasLabels reports whether a host has the labels that a VM requires.
func hasLabels(n *logv1.Node, vm *logv1.VM) bool {
	for k, v := range vm.Spec.Require { // any order: all must fit
		if n.GetHost().GetFacts().GetLabels()[k] != v {
			return false
		}
	}
	return true
}

// hasFeatures reports whether a host has the Nix, bridges, KVM and hypervisor that a VM needs.
func hasFeatures(n *logv1.Node, vm *logv1.VM) bool {
	f, s := n.GetHost().GetFacts(), vm.Spec
	for i, w := range s.Networks {
		needsRoot := w.Send != nil || w.Receive != nil || cmp.Or(s.Hypervisor, logv1.Hypervisor_HYPERVISOR_QEMU) != logv1.Hypervisor_HYPERVISOR_QEMU
		if a := vm.Attachments[i]; isBridged(a) && !f.GetBridges() || isRouted(a) && !canRoute(n, needsRoot) {
			return false
		}
	}
	if s.GetNixos() == nil && s.GetFlake() == nil {
		return slices.ContainsFunc(f.GetHypervisors(), func(h *logv1.HypervisorFact) bool {
			return h.Hypervisor == cmp.Or(s.Hypervisor, logv1.Hypervisor_HYPERVISOR_QEMU)
		})
	}
	if c := s.GetFlake().GetConfig(); c.GetNeedsBridgeHelper() && !f.GetBridgeHelper() ||
		slices.ContainsFunc(c.GetHostLinks(), func(link string) bool { return !slices.Contains(f.GetLinks(), link) }) {
		return false
	}
	if len(s.Volumes) > 0 && !f.GetDiskFiles() {
		return false
	}
	// Nix brings the hypervisor, and only QEMU runs without KVM.
	return f.GetNix() && (f.GetKvm().GetUsable() || cmp.Or(s.Hypervisor, logv1.Hypervisor_HYPERVISOR_QEMU) == logv1.Hypervisor_HYPERVISOR_QEMU)
}

func isRouted(a *logv1.Attachment) bool { return a.Address6 != "" }

func isBridged(a *logv1.Attachment) bool { return !isRouted(a) }

func canRoute(n *logv1.Node, needsRoot bool) bool {
	mode := n.GetHost().GetNetwork().GetMode()
	return mode == logv1.NetworkMode_NETWORK_MODE_ROOT || mode == logv1.NetworkMode_NETWORK_MODE_ROOTLESS && !needsRoot
}

// mayBeCutOff reports whether a VM is on a routed network, and a host can't reach another one that responds and has VMs.
func mayBeCutOff(n *logv1.Node, vm *logv1.VM, nodes func(uint64) *logv1.Node) bool {
	return slices.ContainsFunc(vm.Attachments[:len(vm.Spec.Networks)], isRouted) &&
		slices.ContainsFunc(n.GetHost().GetNetwork().GetUnreachablePeers(), func(id uint64) bool {
			return responds(nodes(id)) && nodes(id).Host.Instances > 0
		})
}

func responds(n *logv1.Node) bool {
	return n.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && !n.Host.Suspect
}

// hasFreePortsAndDevices reports whether the VMs on a host leave the ports, interfaces and devices that vm
// needs.
func hasFreePortsAndDevices(v *cluster.State, n *logv1.Node, vm *logv1.VM) bool {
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
	list, space := []*logv1.Node{n}, n.GetHost().GetFacts().GetPortSpace()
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
