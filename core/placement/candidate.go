package placement

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/network"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/schedule"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// This file describes a node as a possible host of a VM: in the form that package schedule reads, and
// with the reasons that rule out a live move.

// HostLabels returns the labels of a node: those that users have set, and those that the host
// was started with.
func HostLabels(n *logv1.Node) map[string]string {
	facts := n.GetHost().GetFacts().GetLabels()
	set := n.GetTags().GetLabels()
	if len(set) == 0 {
		return facts
	}
	return record.PatchMap(facts, nil, set)
}

// HostOf converts a node's record to the scheduler's form.
func HostOf(n *logv1.Node, overcommitMilli uint64) *schedule.Host {
	h := n.GetHost()
	f := h.GetFacts()
	host := LoadOf(n, overcommitMilli)
	host.Labels, host.Nix, host.Links, host.BridgeHelper = HostLabels(n), f.GetNix(), f.GetLinks(), f.GetBridgeHelper()
	host.Cordoned, host.Suspect, host.ShuttingDown = n.Cordoned, h.GetSuspect() && !h.Lapsed, h.GetShutdown() != nil
	host.Away = h.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE || f == nil || h.Lapsed
	host.NoKVM, host.DiskFiles = f.GetKvm() != nil && !f.Kvm.Usable, f.GetDiskFiles()
	if d := f.GetDiskShortage(); d != nil {
		host.Full = &schedule.Shortage{FreeMiB: d.FreeMib, NeededMiB: d.NeededMib}
	}
	host.Hung = f.GetDiskHangs()
	host.Bridges, host.Shares, host.SharesWhy, host.Directories = f.GetBridges(), f.GetShares(), f.GetSharesWhy(), f.GetAllowPaths()
	host.SharedPaths = f.GetSharedPaths()
	host.Networking = schedule.Networking(h.GetNetwork().GetMode())
	for _, hv := range f.GetHypervisors() {
		host.Hypervisors = append(host.Hypervisors, schedule.Hypervisor{ID: int32(hv.Hypervisor), Can: uint64(CapabilitiesOf(hv))})
	}
	return &host
}

// LoadOf returns a schedule.Host with only the node's capacity and usage.
func LoadOf(n *logv1.Node, overcommitMilli uint64) schedule.Host {
	h := n.GetHost()
	used := h.GetAllocated()
	capacity := h.GetFacts().GetCapacity()
	return schedule.Host{
		ID: n.Id,
		Capacity: schedule.Resources{
			MilliCPU:  uint64(capacity.GetVcpus()) * overcommitMilli,
			MemoryMiB: capacity.GetMemoryMib(),
			DiskMiB:   capacity.GetDiskMib(),
		},
		Used: schedule.Resources{
			MilliCPU:  uint64(used.GetVcpus()) * 1000,
			MemoryMiB: used.GetMemoryMib(),
			DiskMiB:   used.GetDiskMib(),
		},
		Instances: h.GetInstances(),
	}
}

// CapabilitiesOf returns the capabilities that a host reports for a hypervisor, or else the defaults
// of its kind.
func CapabilitiesOf(f *logv1.HypervisorFact) hypervisor.Set {
	if len(f.GetCapabilities()) > 0 {
		return hypervisor.Of(f.Capabilities...)
	}
	if k := hypervisor.Get(f.GetHypervisor()); k != nil {
		return k.Can()
	}
	return 0
}

func IsSchedulable(n *logv1.Node) bool {
	h := n.GetHost()
	return h != nil && h.Facts != nil && h.Shutdown == nil && !n.Cordoned && !n.Lost && !h.Suspect &&
		h.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
}

func ChoiceOf(k *hypervisor.Kind) schedule.Choice {
	return schedule.Choice{
		ID: int32(k.Hypervisor), Name: k.Name, KVM: k.Answer(logv1.Capability_CAPABILITY_EMULATION) != hypervisor.Yes,
		Taps: k.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU,
	}
}

func PortOf(p *logv1.HostPort) schedule.Port {
	return schedule.Port{Number: uint16(p.Port), UDP: p.Protocol == blixardv1.Protocol_PROTOCOL_UDP}
}

// NeedOf returns need with the resources and ports that p reserves. They may still include those of another spec.
func NeedOf(need schedule.Need, p *logv1.Placement) schedule.Need {
	need.MilliCPU = uint64(p.Vcpus) * 1000
	need.MemoryMiB = p.MemoryMib
	need.DiskMiB = p.DiskMib
	need.Ports = nil
	for _, port := range p.Ports {
		need.Ports = append(need.Ports, PortOf(port))
	}
	return need
}

// WhyIncompatible returns the difference in hypervisor version, KVM or networking that prevents a live
// migration between two hosts, or "". Versions don't matter for a Nix runner, which includes its hypervisor.
func WhyIncompatible(vm *logv1.VM, from, to *logv1.Node) string {
	a := record.HypervisorFact(from, vm.Placement.Hypervisor)
	b := record.HypervisorFact(to, vm.Placement.Hypervisor)
	name := hypervisor.NameOf(vm.Placement.Hypervisor)
	ka := from.GetHost().GetFacts().GetKvm()
	kb := to.GetHost().GetFacts().GetKvm()
	ownHypervisor := vmspec.NixBuilt(vm.Spec)
	switch {
	case slices.ContainsFunc(vm.Attachments, network.IsRouted) && from.Host.GetNetwork().GetMode() != to.Host.GetNetwork().GetMode():
		return text.RootDiffers.With(from.Name) // a guest on a tap uses offloads that a socket lacks
	case (a == nil || b == nil) && !ownHypervisor:
		return ""
	case !ownHypervisor && a.Version != b.Version:
		return text.VersionsDiffer.With(name, b.Version, from.Name, a.Version)
	case !ownHypervisor && a.Kvm != b.Kvm, ka != nil && kb != nil && ka.Usable != kb.Usable:
		return text.KVMDiffers.With(from.Name)
	}
	return ""
}

// LiveClasses returns names for the properties of a host that WhyIncompatible compares.
func LiveClasses(n *logv1.Node) []string {
	kvm := n.Host.Facts.GetKvm()
	classes := []string{networkClass(n), kvmClass(kvm.GetUsable()), kvmClass(kvm == nil || kvm.Usable)}
	for _, h := range n.Host.Facts.GetHypervisors() {
		classes = append(classes, hypervisorClass(h), VersionClass(h.Hypervisor, h.Version))
	}
	return classes
}

// NeededLiveClasses returns the LiveClasses that each target of a VM's live migration has.
func NeededLiveClasses(vm *logv1.VM, from *logv1.Node) (classes []string) {
	if slices.ContainsFunc(vm.Attachments, network.IsRouted) {
		classes = append(classes, networkClass(from))
	}
	h := record.HypervisorFact(from, vm.Placement.Hypervisor)
	ownHypervisor := vmspec.NixBuilt(vm.Spec)
	if h != nil && !ownHypervisor {
		classes = append(classes, hypervisorClass(h))
	}
	if kvm := from.Host.Facts.GetKvm(); kvm != nil && (h != nil || ownHypervisor) {
		classes = append(classes, kvmClass(kvm.Usable))
	}
	return classes
}

func networkClass(n *logv1.Node) string {
	return fmt.Sprint("network ", int32(n.Host.Network.GetMode()))
}
func kvmClass(usable bool) string { return fmt.Sprint("kvm ", usable) }

// VersionClass is among the LiveClasses of a host with a version of a hypervisor, with or without KVM.
func VersionClass(h blixardv1.Hypervisor, version string) string {
	return fmt.Sprintf("version %d %s", h, version)
}

func hypervisorClass(h *logv1.HypervisorFact) string {
	return fmt.Sprintf("hypervisor %d %t %s", h.Hypervisor, h.Kvm, h.Version)
}

// WhyPortsConflict returns a reason if the VM forwards ports and both nodes share a port space, or
// "". The target would need the ports while the source still uses them.
func WhyPortsConflict(vm *logv1.VM, from, to *logv1.Node) string {
	space := from.GetHost().GetFacts().GetPortSpace()
	ports := vm.Placement.Ports
	if len(ports) == 0 || space == "" || space != to.GetHost().GetFacts().GetPortSpace() {
		return ""
	}
	return text.PortStillForwarded.With(from.Name, PortOf(ports[0]).String())
}

// ObstacleTexts returns the reasons why a host can't satisfy need, including the one from the
// optional unfit.
func ObstacleTexts(h *schedule.Host, need schedule.Need, n *logv1.Node, unfit func(*logv1.Node) string) (why []string) {
	for _, o := range schedule.Obstacles(nil, h, need) {
		why = append(why, o.Text())
	}
	if unfit != nil {
		if text := unfit(n); text != "" {
			why = append(why, text)
		}
	}
	return why
}

// MayOfferMore reports whether a node may suit a VM that its old record did not suit.
func MayOfferMore(old, now *logv1.Node) bool {
	if !IsSchedulable(now) {
		return false
	}
	if !IsSchedulable(old) {
		return true
	}

	was := old.Host.Allocated
	is := now.Host.Allocated
	hasMoreRoom := is.GetVcpus() < was.GetVcpus() || is.GetMemoryMib() < was.GetMemoryMib() || is.GetDiskMib() < was.GetDiskMib()
	hasSameFeatures := logv1.Equal(old.Host.Facts, now.Host.Facts) &&
		logv1.Equal(old.Host.Network, now.Host.Network) &&
		logv1.Equal(old.Tags, now.Tags)
	return hasMoreRoom || !hasSameFeatures
}
