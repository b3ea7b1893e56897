package resource

import (
	"fmt"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/hypervisor"
)

// NodeDetails returns sentences for people about what a host can run.
func NodeDetails(facts *logv1.HostFacts) (notes []string) {
	if facts == nil {
		return nil
	}

	if kvm := facts.GetKvm(); kvm != nil {
		how := "not usable"
		if kvm.GetUsable() {
			how = "usable"
		}
		notes = append(notes, fmt.Sprintf("KVM is %s: %s", how, kvm.GetWhy()))
	}
	notes = append(notes, hypervisorNotes(facts)...)
	if models := facts.GetCpu().GetModels(); len(models) > 0 {
		notes = append(notes, "CPU models for --cpu-model: "+strings.Join(models, ", "))
	}
	if flags := facts.GetCpu().GetMitigations(); len(flags) > 0 {
		notes = append(notes, "mitigations for --cpu-model: +"+strings.Join(flags, ",+"))
	}

	for _, device := range facts.GetDevices() {
		notes = append(notes, fmt.Sprintf("device %s: %s", device.GetKind(), device.GetAddress()))
	}
	for _, fact := range facts.GetUnusableDevices() {
		device := fact.GetDevice()
		notes = append(notes, fmt.Sprintf("device %s: %s is not usable: %s", device.GetKind(), device.GetAddress(), fact.GetWhy()))
	}
	if !facts.GetBridges() {
		notes = append(notes, "VMs can't be attached to bridges: the daemon is not allowed to create bridges and taps (CAP_NET_ADMIN, /dev/net/tun), "+
			"or the users of VMs can't open /dev/net/tun; the log of the daemon has the reason")
	}
	notes = append(notes, shareNotes(facts)...)
	notes = append(notes, isolationNotes(facts)...)
	notes = append(notes, freezerNote(facts))

	if facts.GetNix() {
		notes = append(notes, "Nix can build NixOS VMs and flakes")
		if facts.GetKvm().GetUsable() {
			notes = append(notes, "NixOS VMs bring their own Firecracker, and that of nixpkgs has no seccomp filter")
		}
	} else {
		notes = append(notes, "NixOS VMs and flakes can't be built: they need Nix, and serve --allow nix (see blixard doctor)")
	}
	return notes
}

// freezerNote returns a sentence about what the end of a lease does to the VMs of a host.
func freezerNote(facts *logv1.HostFacts) string {
	if facts.GetFreezes() {
		return "the end of a lease suspends a VM"
	}

	note := "the host can't freeze VMs, so the end of a lease kills a VM, and leases last at least 15 s by default"
	if why := facts.GetFreezesWhy(); why != "" {
		note += ": " + why
	}
	return note
}

// shareNotes returns sentences about the directories that a host shares with VMs.
func shareNotes(facts *logv1.HostFacts) (notes []string) {
	if why := facts.GetSharesWhy(); why != "" {
		notes = append(notes, "directories can't be shared with VMs: "+why)
	}
	if paths := facts.GetAllowPaths(); len(paths) > 0 {
		notes = append(notes, "directories that VMs may share: "+strings.Join(paths, ", "))
	} else if facts.GetShares() {
		notes = append(notes, "no directories may be shared with VMs (serve --allow-path)")
	}
	if paths := facts.GetSharedPaths(); len(paths) > 0 {
		notes = append(notes, "directories that are the same files as other hosts: "+strings.Join(paths, ", "))
	}
	return notes
}

// isolationNotes returns sentences about the cgroups, the users and the jailer of a host.
func isolationNotes(facts *logv1.HostFacts) (notes []string) {
	isolation := facts.GetIsolation()
	if isolation == nil {
		return nil
	}

	cgroups := "cgroups limit nothing"
	if bounds := isolation.GetBounds(); len(bounds) > 0 {
		cgroups = "cgroups limit each VM: " + strings.Join(bounds, ", ")
	}
	if why := isolation.GetBoundsWhy(); why != "" {
		cgroups += "; " + why
	}
	notes = append(notes, cgroups)
	if !slices.Contains(isolation.GetBounds(), bootspec.MemoryController) {
		notes = append(notes, "no overcommit of memory: each VM reserves all its memory, because the cgroup controller memory is missing")
	}

	if users := isolation.GetUsers(); users != "" {
		notes = append(notes, "each VM of an image runs as its own user: "+users)
	} else if why := isolation.GetUsersWhy(); why != "" {
		notes = append(notes, why)
	}

	if jailer := isolation.GetJailer(); jailer != "" {
		notes = append(notes, "Firecracker runs in its jailer: "+jailer)
	} else if why := isolation.GetJailerWhy(); why != "" {
		notes = append(notes, "Firecracker runs without its jailer: "+why)
	}
	return notes
}

// hypervisorNotes returns a sentence for each kind of hypervisor.
func hypervisorNotes(facts *logv1.HostFacts) (notes []string) {
	installed := map[blixardv1.Hypervisor]*logv1.HypervisorFact{}
	for _, fact := range facts.GetHypervisors() {
		installed[fact.GetHypervisor()] = fact
	}
	whyUnusable := map[blixardv1.Hypervisor]string{}
	for _, fact := range facts.GetUnusableHypervisors() {
		whyUnusable[fact.GetHypervisor()] = fact.GetWhy()
	}

	for _, kind := range hypervisor.Table {
		fact := installed[kind.Hypervisor]
		why := whyUnusable[kind.Hypervisor]
		switch {
		case why != "":
			notes = append(notes, kind.Name+" is not usable: "+why)
		case fact != nil:
			notes = append(notes, describeHypervisor(kind, fact))
		case kind.Program == "":
			notes = append(notes, kind.Name+": not allowed (serve --allow process)")
		default:
			notes = append(notes, kind.Name+": not installed")
		}
	}
	return notes
}

// describeHypervisor returns the version of an installed hypervisor, and what it can't do.
func describeHypervisor(kind hypervisor.Kind, fact *logv1.HypervisorFact) string {
	note := kind.Name + " " + strings.TrimPrefix(fact.GetVersion(), kind.Name+": ")

	isPlainProcess := kind.Program == ""
	if !fact.GetKvm() && !isPlainProcess {
		if kind.Answer(logv1.Capability_CAPABILITY_EMULATION) == hypervisor.Yes {
			note += ", emulates"
		} else {
			note += ", not usable without KVM"
		}
	}

	if missing := missingCapabilities(kind, fact); len(missing) > 0 {
		note += "; without " + strings.Join(missing, ", ")
	}
	return note
}

// missingCapabilities returns the names of the capabilities that a kind has, and that the installed version lacks.
// The result is empty if the host reports no capabilities at all.
func missingCapabilities(kind hypervisor.Kind, fact *logv1.HypervisorFact) (names []string) {
	if len(fact.GetCapabilities()) == 0 {
		return nil
	}

	reported := hypervisor.Of(fact.GetCapabilities()...)
	for _, capability := range kind.Can().List() {
		if reported.Has(hypervisor.Of(capability)) {
			continue
		}
		name := hypervisor.Name(capability)
		if since := kind.Since(capability); since != "" {
			name += " (needs version " + since + ")"
		}
		names = append(names, name)
	}
	return names
}
