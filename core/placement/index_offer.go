package placement

import (
	"fmt"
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
	free, capacity front
	traits         traits
	capabilities   uint64      // of all hypervisors
	labels         labelSketch // of any host
	has            *features   // of any host
	used           *features   // by VMs on each host
}

func (o *offer) String() string {
	return fmt.Sprint(o.free, o.capacity, o.traits, o.capabilities, o.labels, o.has, o.used)
}

// abilitiesOf returns the offer of a host without its resources.
func abilitiesOf(h *schedule.Host) offer {
	o := offer{traits: diskNotFull.onlyIf(h.Full == nil) | nix.onlyIf(h.Nix) | bridges.onlyIf(h.Bridges) | bridgeHelper.onlyIf(h.BridgeHelper) |
		diskFiles.onlyIf(h.DiskFiles) | shares.onlyIf(h.Shares) | kvm.onlyIf(!h.NoKVM) |
		networking.onlyIf(h.Networking != schedule.NetworkingNone) | root.onlyIf(h.Networking != schedule.NetworkingRootless)}
	o.labels = sketchOf(h.Labels)
	for _, has := range h.Hypervisors {
		o.traits |= hypervisorTrait(has.ID)
		o.capabilities |= has.Can
	}
	return o
}

func freeOf(h *schedule.Host) amounts {
	all := h.Capacity
	used := h.Used
	return amountsOf(schedule.Resources{
		MilliCPU:  all.MilliCPU - min(used.MilliCPU, all.MilliCPU),
		MemoryMiB: all.MemoryMiB - min(used.MemoryMiB, all.MemoryMiB),
		DiskMiB:   all.DiskMiB - min(used.DiskMiB, all.DiskMiB),
	})
}

// include raises o to what other offers.
func (o *offer) include(other *offer) {
	for i := range other.free {
		o.free.include(other.free[i])
		o.capacity.include(other.capacity[i])
	}
	o.labels.include(&other.labels)
	o.traits |= other.traits
	o.capabilities |= other.capabilities
	o.has, o.used = union(o.has, other.has), intersection(o.used, other.used)
}

// demand is the least that a host must offer.
type demand struct {
	need           *schedule.Need
	free, capacity amounts
	traits         traits
	capabilities   uint64
	labels         labelSketch
	deviceKind     featureKind
	// choices has the traits for each accepted hypervisor. One of them is enough.
	choices []traits
}

// demandOf returns the demand on a host whose resources and devices are all free. A host that does not meet it has an obstacle that lasts forever.
func demandOf(n *schedule.Need) demand {
	routed := len(n.Networks) > 0
	d := demand{need: n, capacity: amountsOf(n.Resources), labels: sketchOf(n.Require), deviceKind: device}
	d.traits = nix.onlyIf(n.Nix) | bridges.onlyIf(n.Bridges) | bridgeHelper.onlyIf(n.BridgeHelper) | diskFiles.onlyIf(n.DiskFiles) |
		shares.onlyIf(n.Shares) | networking.onlyIf(routed) | root.onlyIf(routed && n.Limits)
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
	return o.free.covers(d.free) && o.capacity.covers(d.capacity) && d.traits&^o.traits == 0 && d.capabilities&^o.capabilities == 0 &&
		(len(d.choices) == 0 || slices.ContainsFunc(d.choices, func(t traits) bool { return t&^o.traits == 0 })) &&
		o.labels.covers(&d.labels) && !o.blocks(d.need) && o.hasFeatures(d.need, d.deviceKind)
}
