// Package fit has the checkers' own rules for whether a host suits a VM. They share no code with the scheduler,
// except functions that read a spec, so that a mistake in its rules shows as a difference. Each rule reads only records,
// and a checker combines those that it needs.
package fit

import (
	"cmp"
	"math"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// ReservedMiB returns the disk space that a file of a volume must reserve. The volume may be nil.
func ReservedMiB(v *logv1.ClusterVolume, sizeMiB uint64) uint64 {
	overcommitMilli := cmp.Or(v.GetOvercommitMilli(), 1000)
	return uint64(math.Ceil(float64(sizeMiB) * 1000 / float64(overcommitMilli)))
}

// HasFree reports whether a host has so many free CPUs, with overcommit, and so much free memory.
func HasFree(n *logv1.Node, s *logv1.Settings, size Size) bool {
	capacity := n.GetHost().GetFacts().GetCapacity()
	allocated := n.GetHost().GetAllocated()
	hasCPUs := uint64(allocated.GetVcpus()+size.VCPUs)*1000 <= uint64(capacity.GetVcpus())*uint64(s.GetVcpuOvercommitMilli())
	hasMemory := Accounted(allocated).MemoryOn(n)+size.MemoryOn(n) <= capacity.GetMemoryMib()
	return hasCPUs && hasMemory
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

// HasCPU reports whether a host supports the CPU model of a spec, with all its flags.
func HasCPU(node *logv1.Node, spec *blixardv1.VMSpec) bool {
	if spec.GetCpuModel() == "" {
		return true
	}

	cpu := node.GetHost().GetFacts().GetCpu()
	parts := strings.Split(spec.CpuModel, ",+")
	isMissing := func(flag string) bool { return !slices.Contains(cpu.GetMitigations(), flag) }
	return slices.Contains(cpu.GetModels(), parts[0]) && !slices.ContainsFunc(parts[1:], isMissing)
}

// HasFeatures reports whether a host has the Nix, bridges, KVM, CPU and hypervisor that a VM needs.
func HasFeatures(node *logv1.Node, vm *logv1.VM) bool {
	if !canAttach(node, vm) || !HasCPU(node, vm.Spec) {
		return false
	}

	facts := node.GetHost().GetFacts()
	spec := vm.Spec
	if spec.GetNixos() == nil && spec.GetFlake() == nil {
		isNeeded := func(h *logv1.HypervisorFact) bool { return h.Hypervisor == hypervisorOf(spec) }
		return slices.ContainsFunc(facts.GetHypervisors(), isNeeded)
	}

	config := spec.GetFlake().GetConfig()
	if config.GetNeedsBridgeHelper() && !facts.GetBridgeHelper() {
		return false
	}
	for _, link := range config.GetHostLinks() {
		if !slices.Contains(facts.GetLinks(), link) {
			return false
		}
	}

	hasDisksWithCopies := spec.Copies > 1 && len(bootspec.OwnDisks(spec)) > 0
	if hasDisksWithCopies && !facts.GetDiskFiles() {
		return false
	}

	// Nix brings the hypervisor, and only QEMU runs without KVM.
	return facts.GetNix() && (facts.GetKvm().GetUsable() || hypervisorOf(spec) == qemu)
}

const qemu = blixardv1.Hypervisor_HYPERVISOR_QEMU

func hypervisorOf(spec *blixardv1.VMSpec) blixardv1.Hypervisor { return cmp.Or(spec.Hypervisor, qemu) }

// canAttach reports whether a host can connect each interface of a VM to its network.
func canAttach(node *logv1.Node, vm *logv1.VM) bool {
	for i, nic := range vm.Spec.NetworkInterfaces() {
		attachment := vm.Attachments[i]
		if IsBridged(attachment) && !node.GetHost().GetFacts().GetBridges() {
			return false
		}

		hasRateLimit := nic.Send != nil || nic.Receive != nil
		needsRoot := hasRateLimit || hypervisorOf(vm.Spec) != qemu
		if IsRouted(attachment) && !canRoute(node, needsRoot) {
			return false
		}
	}
	return true
}

// IsRouted reports whether an attachment is on a routed network.
func IsRouted(a *logv1.Attachment) bool { return a.Address6 != "" }

// IsBridged reports whether an attachment is on a bridge.
func IsBridged(a *logv1.Attachment) bool { return !IsRouted(a) }

func canRoute(n *logv1.Node, needsRoot bool) bool {
	switch n.GetHost().GetNetwork().GetMode() {
	case logv1.NetworkMode_NETWORK_MODE_ROOT:
		return true
	case logv1.NetworkMode_NETWORK_MODE_ROOTLESS:
		return !needsRoot
	}
	return false
}

// MayBeCutOff reports whether a VM is on a routed network, and a host can't reach another one that responds and has VMs.
func MayBeCutOff(node *logv1.Node, vm *logv1.VM, nodes func(uint64) *logv1.Node) bool {
	inUse := vm.Attachments[:len(vm.Spec.NetworkInterfaces())] // the others belong to an earlier spec
	if !slices.ContainsFunc(inUse, IsRouted) {
		return false
	}

	for _, id := range node.GetHost().GetNetwork().GetUnreachablePeers() {
		if peer := nodes(id); Responds(peer) && peer.Host.Instances > 0 {
			return true
		}
	}
	return false
}

// Responds reports whether a host has an active epoch, and is not suspect.
func Responds(n *logv1.Node) bool {
	return n.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE && !n.Host.Suspect
}

// HasFreePortsAndDevices reports whether the VMs on a host leave the ports, interfaces and devices that vm
// needs.
func HasFreePortsAndDevices(state *cluster.State, node *logv1.Node, vm *logv1.VM) bool {
	return hasFreePorts(state, node, vm) && hasFreeInterfaces(state, node, vm) && hasFreeDevices(state, node, vm)
}

// placedVM is a VM with its placement on one node.
type placedVM struct {
	vm        *logv1.VM
	placement *logv1.Placement
}

// placedOn returns the placements on a node, including those of migrations.
func placedOn(state *cluster.State, node *logv1.Node) (list []placedVM) {
	state.Placed(node.Id, func(vm *logv1.VM) bool {
		for _, p := range []*logv1.Placement{vm.GetPlacement(), vm.GetMigration().GetOther()} {
			if p.GetNodeId() == node.Id {
				list = append(list, placedVM{vm, p})
			}
		}
		return true
	})
	return list
}

func hasFreePorts(state *cluster.State, node *logv1.Node, vm *logv1.VM) bool {
	var wanted []uint32
	for _, port := range vm.Spec.GetFlake().GetConfig().GetPorts() {
		wanted = append(wanted, port.HostPort)
	}
	isWanted := func(taken *logv1.HostPort) bool { return slices.Contains(wanted, taken.Port) }

	for _, neighbor := range nodesSharingPorts(state, node) {
		for _, other := range placedOn(state, neighbor) {
			if slices.ContainsFunc(other.placement.Ports, isWanted) {
				return false
			}
		}
	}
	return true
}

func hasFreeInterfaces(state *cluster.State, node *logv1.Node, vm *logv1.VM) bool {
	for _, name := range vmspec.HostInterfaces(vm.Spec) {
		for _, other := range placedOn(state, node) {
			if slices.Contains(vmspec.HostInterfaces(other.vm.Spec), name) {
				return false
			}
		}
	}
	return true
}

func hasFreeDevices(state *cluster.State, node *logv1.Node, vm *logv1.VM) bool {
	free := map[string]int{} // by kind and by address
	for _, device := range node.GetHost().GetFacts().GetDevices() {
		free[device.Kind]++
		free[device.Address]++
	}
	for _, other := range placedOn(state, node) {
		for _, device := range other.placement.Devices {
			free[device.Kind]--
			free[device.Address]--
		}
	}

	for _, address := range vm.Spec.GetFlake().GetConfig().GetPciDevices() {
		if free[address] <= 0 {
			return false
		}
	}
	for _, wanted := range vm.Spec.Devices {
		if free[wanted.Kind] < int(max(1, wanted.Count)) {
			return false
		}
	}
	return true
}

// nodesSharingPorts returns a node and the others on its machine.
func nodesSharingPorts(state *cluster.State, node *logv1.Node) []*logv1.Node {
	list := []*logv1.Node{node}
	space := node.GetHost().GetFacts().GetPortSpace()
	if space == "" {
		return list
	}

	state.Nodes(func(o *logv1.Node) bool {
		if o.Id != node.Id && o.GetHost().GetFacts().GetPortSpace() == space {
			list = append(list, o)
		}
		return true
	})
	return list
}
