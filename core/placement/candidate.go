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
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// This file describes a node as a possible host of a VM: in the form that package schedule reads, and
// with the reasons that rule out a live move.

// HostLabels returns the labels of a node: those that users have set, and those that the host
// was started with.
func HostLabels(n *logv1.Node) map[string]string {
	fromHost := n.GetHost().GetFacts().GetLabels()
	fromUsers := n.GetTags().GetLabels()
	if len(fromUsers) == 0 {
		return fromHost
	}
	return record.PatchMap(fromHost, nil, fromUsers)
}

// HostOf converts a node's record to the scheduler's form. overcommitMilli is how many thousandths of a vCPU
// each CPU of the host provides.
func HostOf(node *logv1.Node, overcommitMilli uint64) *schedule.Host {
	state := node.GetHost()
	facts := state.GetFacts()
	host := LoadOf(node, overcommitMilli)
	host.Labels = HostLabels(node)

	// What keeps the host from getting VMs now.
	host.Cordoned = node.Cordoned
	host.Suspect = state.GetSuspect() && !state.Lapsed
	host.ShuttingDown = state.GetShutdown() != nil
	host.Away = state.GetEpochState() != logv1.EpochState_EPOCH_STATE_ACTIVE || facts == nil || state.Lapsed
	host.Hung = facts.GetDiskHangs()
	if shortage := facts.GetDiskShortage(); shortage != nil {
		host.Full = &schedule.Shortage{FreeMiB: shortage.FreeMib, NeededMiB: shortage.NeededMib}
	}

	// How it can run guests.
	host.Nix = facts.GetNix()
	host.NoKVM = facts.GetKvm() != nil && !facts.Kvm.Usable
	host.CPUModels = facts.GetCpu().GetModels()
	host.Mitigations = facts.GetCpu().GetMitigations()
	for _, fact := range facts.GetHypervisors() {
		offered := schedule.Hypervisor{ID: int32(fact.Hypervisor), Can: uint64(CapabilitiesOf(fact))}
		host.Hypervisors = append(host.Hypervisors, offered)
	}
	for _, fact := range facts.GetUnusableDevices() {
		unusable := schedule.UnusableDevice{Kind: fact.GetDevice().GetKind(), Address: fact.GetDevice().GetAddress(), Why: fact.GetWhy()}
		host.UnusableDevices = append(host.UnusableDevices, unusable)
	}

	// Its networks.
	host.Networking = schedule.Networking(state.GetNetwork().GetMode())
	host.Links = facts.GetLinks()
	host.Bridges = facts.GetBridges()
	host.BridgeHelper = facts.GetBridgeHelper()

	// Its storage.
	host.DiskFiles = facts.GetDiskFiles()
	host.Shares = facts.GetShares()
	host.SharesWhy = facts.GetSharesWhy()
	host.Directories = facts.GetAllowPaths()
	host.SharedPaths = facts.GetSharedPaths()
	host.UnmarkedPaths = facts.GetUnmarkedPaths()
	host.EmptyPaths = facts.GetEmptyPaths()
	return &host
}

// LoadOf returns a schedule.Host with only the node's capacity and usage.
func LoadOf(n *logv1.Node, overcommitMilli uint64) schedule.Host {
	host := n.GetHost()
	used := host.GetAllocated()
	capacity := host.GetFacts().GetCapacity()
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
			GrowthMiB: used.GetGrowthMib(),
		},
		Instances:   host.GetInstances(),
		Overcommits: bootspec.Overcommits(host.GetFacts()),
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

// IsSchedulable reports whether a node, which may be nil, is a host that can get new VMs now.
func IsSchedulable(n *logv1.Node) bool {
	host := n.GetHost()
	if host.GetFacts() == nil || n.Lost {
		return false
	}
	isWithdrawn := n.Cordoned || host.Shutdown != nil
	responds := !host.Suspect && host.EpochState == logv1.EpochState_EPOCH_STATE_ACTIVE
	return responds && !isWithdrawn
}

// ChoiceOf converts a kind of hypervisor to the scheduler's form.
func ChoiceOf(k *hypervisor.Kind) schedule.HypervisorOption {
	return schedule.HypervisorOption{
		ID:   int32(k.Hypervisor),
		Name: k.Name,
		KVM:  k.Answer(logv1.Capability_CAPABILITY_EMULATION) != hypervisor.Yes,
		Taps: k.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_QEMU,
	}
}

// PortOf converts a port of a host to the scheduler's form.
func PortOf(p *logv1.HostPort) schedule.Port {
	return schedule.Port{Number: uint16(p.Port), UDP: p.Protocol == blixardv1.Protocol_PROTOCOL_UDP}
}

// NeedOf returns need with the resources and ports that p reserves. They may still include those of another spec.
func NeedOf(need schedule.Requirements, p *logv1.Placement) schedule.Requirements {
	need.Resources = record.ResourcesOf(p)
	need.Ports = nil
	for _, port := range p.Ports {
		need.Ports = append(need.Ports, PortOf(port))
	}
	return need
}

// WhyIncompatible returns the difference in hypervisor version, KVM, CPU or networking that prevents a live
// migration between two hosts, or "". Versions don't matter for a Nix runner, which includes its hypervisor.
func WhyIncompatible(vm *logv1.VM, from, to *logv1.Node) string {
	// A guest on a tap uses offloads that a socket lacks.
	isRouted := slices.ContainsFunc(vm.Attachments, network.IsRouted)
	if isRouted && from.Host.GetNetwork().GetMode() != to.Host.GetNetwork().GetMode() {
		return text.RootDiffers.With(from.Name)
	}

	if !vmspec.NixBuilt(vm.Spec) {
		kind := vm.Placement.Hypervisor
		source := record.HypervisorFact(from, kind)
		target := record.HypervisorFact(to, kind)
		switch {
		case source == nil || target == nil:
			return ""
		case source.Version != target.Version:
			return text.VersionsDiffer.With(hypervisor.NameOf(kind), target.Version, from.Name, source.Version)
		case source.Kvm != target.Kvm:
			return text.KVMDiffers.With(from.Name)
		}
	}

	sourceKVM := from.GetHost().GetFacts().GetKvm()
	targetKVM := to.GetHost().GetFacts().GetKvm()
	bothReported := sourceKVM != nil && targetKVM != nil
	if bothReported && sourceKVM.Usable != targetKVM.Usable {
		return text.KVMDiffers.With(from.Name)
	}
	return whyCPUsDiffer(vm, from, to)
}

// MigrationClasses returns names for the properties of a host that WhyIncompatible compares.
func MigrationClasses(n *logv1.Node) []string {
	// A host that has not reported on KVM is in both classes of it.
	kvm := n.Host.Facts.GetKvm()
	classes := []string{networkClass(n), kvmClass(kvm.GetUsable()), kvmClass(kvm == nil || kvm.Usable)}
	classes = append(classes, cpuClass(n), cpuVendorClass(n))
	for _, h := range n.Host.Facts.GetHypervisors() {
		classes = append(classes, hypervisorClass(h))
	}
	return classes
}

// NeededMigrationClasses returns the MigrationClasses that each target of a VM's live migration has.
func NeededMigrationClasses(vm *logv1.VM, from *logv1.Node) (classes []string) {
	if slices.ContainsFunc(vm.Attachments, network.IsRouted) {
		classes = append(classes, networkClass(from))
	}

	fact := record.HypervisorFact(from, vm.Placement.Hypervisor)
	ownHypervisor := vmspec.NixBuilt(vm.Spec)
	if fact != nil && !ownHypervisor {
		classes = append(classes, hypervisorClass(fact))
	}

	comparesKVM := fact != nil || ownHypervisor
	if kvm := from.Host.Facts.GetKvm(); kvm != nil && comparesKVM {
		classes = append(classes, kvmClass(kvm.Usable))
	}

	if comparesKVM && usesKVM(from) {
		classes = append(classes, cpuVendorClass(from))
		if vm.Spec.GetCpuModel() == "" {
			classes = append(classes, cpuClass(from))
		}
	}
	return classes
}

func networkClass(n *logv1.Node) string {
	return fmt.Sprint("network ", int32(n.Host.Network.GetMode()))
}

func kvmClass(usable bool) string { return fmt.Sprint("kvm ", usable) }

func hypervisorClass(h *logv1.HypervisorFact) string {
	return fmt.Sprintf("hypervisor %d %t %s", h.Hypervisor, h.Kvm, h.Version)
}

// WhyPortsConflict returns a reason if the VM forwards ports and both nodes share a port space, or
// "". The target would need the ports while the source still uses them.
func WhyPortsConflict(vm *logv1.VM, from, to *logv1.Node) string {
	space := from.GetHost().GetFacts().GetPortSpace()
	ports := vm.Placement.Ports
	sharesSpace := space != "" && space == to.GetHost().GetFacts().GetPortSpace()
	if len(ports) == 0 || !sharesSpace {
		return ""
	}
	return text.PortStillForwarded.With(from.Name, PortOf(ports[0]).String())
}

// ObstacleTexts returns the reasons why a host can't satisfy need, including the one from the
// optional unfit.
func ObstacleTexts(h *schedule.Host, need schedule.Requirements, n *logv1.Node, unfit func(*logv1.Node) string) (why []string) {
	for _, o := range schedule.Obstacles(nil, h, need) {
		why = append(why, o.Text())
	}
	if unfit != nil {
		if reason := unfit(n); reason != "" {
			why = append(why, reason)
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

	before := old.Host.Allocated
	after := now.Host.Allocated
	hasMoreRoom := after.GetVcpus() < before.GetVcpus() ||
		after.GetMemoryMib() < before.GetMemoryMib() ||
		after.GetGrowthMib() < before.GetGrowthMib() ||
		after.GetDiskMib() < before.GetDiskMib()
	hasSameFeatures := logv1.Equal(old.Host.Facts, now.Host.Facts) &&
		logv1.Equal(old.Host.Network, now.Host.Network) &&
		logv1.Equal(old.Tags, now.Tags)
	return hasMoreRoom || !hasSameFeatures
}

// HasLabels reports whether a host has all labels that a VM requires.
func HasLabels(host *logv1.Node, required map[string]string) bool {
	if len(required) == 0 {
		return true
	}

	labels := HostLabels(host)
	// any order: each label must match
	for key, value := range required {
		if labels[key] != value {
			return false
		}
	}
	return true
}

// UnsharedPath returns the first of paths that a host, which may be nil, has not declared as shared, or "".
func UnsharedPath(host *logv1.Node, paths []string) string {
	shared := host.GetHost().GetFacts().GetSharedPaths()
	for _, path := range paths {
		if !bootspec.Within(path, shared) {
			return path
		}
	}
	return ""
}
