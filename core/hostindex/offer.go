package hostindex

import (
	"slices"

	"github.com/blixard/blixard/core/schedule"
)

// traits is a set of abilities of a host.
type traits uint64

const (
	schedulable traits = 1 << iota
	diskNotFull
	nix
	bridges
	bridgeHelper
	diskFiles
	shares
	devices
	kvm
	networking  // not known to be missing
	root        // not known to be missing
	hypervisors // the first of 32 bits
)

func (t traits) onlyIf(condition bool) traits {
	if condition {
		return t
	}
	return 0
}

func hypervisorTrait(id int32) traits { return hypervisors << (uint32(id) % 32) }

// offer is what a host offers, or the most that any host of a subtree offers.
type offer struct {
	free, capacity schedule.Resources
	traits         traits
	capabilities   uint64 // of all hypervisors
}

// abilitiesOf returns the offer of a host without its resources.
func abilitiesOf(h *schedule.Host, hasDevices bool) offer {
	o := offer{traits: diskNotFull.onlyIf(h.Full == nil) | nix.onlyIf(h.Nix) | bridges.onlyIf(h.Bridges) | bridgeHelper.onlyIf(h.BridgeHelper) |
		diskFiles.onlyIf(h.DiskFiles) | shares.onlyIf(h.Shares) | devices.onlyIf(hasDevices) | kvm.onlyIf(!h.NoKVM) |
		networking.onlyIf(h.Networking != schedule.NetworkingNone) | root.onlyIf(h.Networking != schedule.NetworkingRootless)}
	for _, has := range h.Hypervisors {
		o.traits |= hypervisorTrait(has.ID)
		o.capabilities |= has.Can
	}
	return o
}

func freeOf(h *schedule.Host) schedule.Resources {
	all := larger(h.Capacity, h.Used)
	return schedule.Resources{MilliCPU: all.MilliCPU - h.Used.MilliCPU, MemoryMiB: all.MemoryMiB - h.Used.MemoryMiB, DiskMiB: all.DiskMiB - h.Used.DiskMiB}
}

// include raises o to what other offers.
func (o *offer) include(other *offer) {
	o.free, o.capacity = larger(o.free, other.free), larger(o.capacity, other.capacity)
	o.traits |= other.traits
	o.capabilities |= other.capabilities
}

func larger(a, b schedule.Resources) schedule.Resources {
	return schedule.Resources{MilliCPU: max(a.MilliCPU, b.MilliCPU), MemoryMiB: max(a.MemoryMiB, b.MemoryMiB), DiskMiB: max(a.DiskMiB, b.DiskMiB)}
}

func covers(have, need schedule.Resources) bool {
	return have.MilliCPU >= need.MilliCPU && have.MemoryMiB >= need.MemoryMiB && have.DiskMiB >= need.DiskMiB
}

// demand is the least that a host must offer.
type demand struct {
	offer
	// choices has the traits for each accepted hypervisor. One of them is enough.
	choices []traits
}

// demandOf returns the demand on an empty host. A host that does not meet it has an obstacle that lasts forever.
func demandOf(n *schedule.Need) demand {
	routed := len(n.Networks) > 0
	d := demand{offer: offer{capacity: n.Resources}}
	d.traits = nix.onlyIf(n.Nix) | bridges.onlyIf(n.Bridges) | bridgeHelper.onlyIf(n.BridgeHelper) | diskFiles.onlyIf(n.DiskFiles) |
		shares.onlyIf(n.Shares) | networking.onlyIf(routed) | root.onlyIf(routed && n.Limits) |
		devices.onlyIf(slices.ContainsFunc(n.Devices, func(d schedule.Devices) bool { return d.Count > 0 }))
	for _, k := range n.Accept {
		d.choices = append(d.choices, hypervisorTrait(k.ID).onlyIf(!n.Nix)|kvm.onlyIf(k.KVM)|root.onlyIf(routed && k.Taps))
	}
	for _, w := range n.Wants {
		if !n.Nix { // otherwise the build includes the hypervisor
			d.capabilities |= w.Bit
		}
	}
	return d
}

func (d *demand) isMetBy(o *offer) bool {
	return covers(o.free, d.free) && covers(o.capacity, d.capacity) && d.traits&^o.traits == 0 && d.capabilities&^o.capabilities == 0 &&
		(len(d.choices) == 0 || slices.ContainsFunc(d.choices, func(t traits) bool { return t&^o.traits == 0 }))
}
