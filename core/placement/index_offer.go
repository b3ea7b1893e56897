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

// covers reports whether t has all of the wanted traits.
func (t traits) covers(wanted traits) bool { return wanted&^t == 0 }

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
	o := offer{labels: sketchOf(h.Labels)}
	o.traits = diskNotFull.onlyIf(h.Full == nil) |
		nix.onlyIf(h.Nix) |
		bridges.onlyIf(h.Bridges) |
		bridgeHelper.onlyIf(h.BridgeHelper) |
		diskFiles.onlyIf(h.DiskFiles) |
		shares.onlyIf(h.Shares) |
		kvm.onlyIf(!h.NoKVM) |
		networking.onlyIf(h.Networking != schedule.NetworkingNone) |
		root.onlyIf(h.Networking != schedule.NetworkingRootless)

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
		MemoryMiB: all.MemoryMiB - min(h.MemoryOf(used), all.MemoryMiB),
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
	o.has = union(o.has, other.has)
	o.used = intersection(o.used, other.used)
}

// demand is the least that a host must offer.
type demand struct {
	need           *schedule.Requirements
	free, capacity amounts
	traits         traits
	capabilities   uint64
	labels         labelSketch
	deviceKind     featureKind
	// choices has the traits for each accepted hypervisor. One of them is enough.
	choices []traits
}

// demandOf returns the demand on a host whose resources and devices are all free. A host that does not meet it
// has an obstacle that lasts forever.
func demandOf(n *schedule.Requirements) demand {
	routed := len(n.Networks) > 0
	d := demand{need: n, capacity: amountsOf(n.Resources), labels: sketchOf(n.Require), deviceKind: device}
	d.traits = nix.onlyIf(n.Nix) |
		bridges.onlyIf(n.Bridges) |
		bridgeHelper.onlyIf(n.BridgeHelper) |
		diskFiles.onlyIf(n.DiskFiles) |
		shares.onlyIf(n.Shares) |
		networking.onlyIf(routed) |
		root.onlyIf(routed && n.Limits)

	// A Nix build includes its hypervisor, so the host needs neither the hypervisor nor its capabilities.
	for _, choice := range n.Accept {
		needed := hypervisorTrait(choice.ID).onlyIf(!n.Nix) |
			kvm.onlyIf(choice.KVM) |
			root.onlyIf(routed && choice.Taps)
		d.choices = append(d.choices, needed)
	}
	if !n.Nix {
		for _, want := range n.Wants {
			d.capabilities |= want.Bit
		}
	}
	return d
}

// isMetBy reports whether a host with an offer may meet the demand. The cheap comparisons come first.
func (d *demand) isMetBy(o *offer) bool {
	if !o.free.covers(d.free) || !o.capacity.covers(d.capacity) {
		return false
	}
	if !o.traits.covers(d.traits) || d.capabilities&^o.capabilities != 0 {
		return false
	}
	if len(d.choices) > 0 && !slices.ContainsFunc(d.choices, o.traits.covers) {
		return false
	}
	if !o.labels.covers(&d.labels) || o.blocks(d.need) {
		return false
	}
	return o.hasFeatures(d.need, d.deviceKind)
}
