package kernel

import (
	"maps"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// The host of a client chooses the replica. The backends of a frontend are elements of a map, whose keys end with a slot.
// Each number of backends has its own range of slots, and one rule that draws a slot from that range. So the number of
// rules does not depend on the number of services.

// firstSlot returns the start of the range for a number of backends. The smaller numbers use 1 + 2 + ... + (count-1) slots.
func firstSlot(count int) uint32 { return uint32(count * (count - 1) / 2) }

func randomSlot(count int) field {
	return field{nftables.TypeMark, func(r uint32) expr.Any {
		return &expr.Numgen{Register: r, Type: unix.NFT_NG_RANDOM, Modulus: uint32(count), Offset: firstSlot(count)}
	}}
}

func withSlot(key func(*family) []field) func(*family) []field {
	return func(f *family) []field { return append(key(f), randomSlot(1)) }
}

func byBothAddresses(f *family) []field { return []field{f.saddr, f.daddr} }

var (
	// services has the addresses of Plan.Services, and waiting those with Waits.
	services = newSetPair("services", byAddress)
	waiting  = newSetPair("waiting", byAddress)
	// choices, sharedPorts and sharedPortsAt have Plan.BackendSlots.
	choices       = newMapPair("choices", withSlot(byAddress)).withoutPorts()
	sharedPorts   = newMapPair("shared_ports", withSlot(byPort))
	sharedPortsAt = newMapPair("shared_ports_at", withSlot(byAddressAndPort))
	// unchosen has the replicas of this host that reach only themselves, each with its service.
	unchosen = newSetPair("unchosen", byBothAddresses)
	// loops leads from a replica of this host that has reached itself to its service.
	loops    = newMapPair("loops", byBothAddresses).withoutPorts()
	replicas = newSetPair("replicas", byAddress)
)

func (p setPair) withoutPorts() setPair {
	p[ip].hasNoPorts = true
	p[ip6].hasNoPorts = true
	return p
}

// serviceContents returns the elements for services, and the sorted values of BackendSlot.Count.
func serviceContents(plan *netplan.Plan) (contents, []int) {
	c := newContents(services, waiting, choices, sharedPorts, sharedPortsAt, unchosen, loops, replicas)
	for s := range plan.Services.All() {
		c.addAddress(services, s.Address)
		if s.Waits {
			c.addAddress(waiting, s.Address)
		}
	}

	counts := map[int]bool{}
	for choice := range plan.BackendSlots.All() {
		counts[choice.Count] = true
		c.addBackendSlot(choice)
	}

	for replica := range plan.Replicas.All() {
		c.addReplica(replica)
	}
	return c, slices.Sorted(maps.Keys(counts))
}

func (c contents) addBackendSlot(choice netplan.BackendSlot) {
	at := choice.At.Addr()
	slot := native(firstSlot(choice.Count) + uint32(choice.Index))

	isServiceAddress := choice.Protocol == 0
	if isServiceAddress {
		key := element(at.AsSlice(), slot)
		c[choices.of(at)][key] = element(choice.To.Addr().AsSlice())
		return
	}
	s, key := portKey(sharedPorts, sharedPortsAt, at, choice.Protocol, choice.At.Port())
	c[s][key+element(slot)] = targetValue(choice.To)
}

func (c contents) addReplica(replica netplan.Replica) {
	c.addAddress(replicas, replica.Address)
	if !replica.Local {
		return
	}

	own := replica.Address.AsSlice()
	service := replica.Service.AsSlice()
	c[loops.of(replica.Address)][element(own, own)] = element(service)
	if !replica.Chosen {
		c[unchosen.of(replica.Address)][element(own, service)] = ""
	}
}

// addBackendSlots adds the rules that translate the destination by a map with slots.
func (p policy) addBackendSlots(c *chain, s *set) {
	for _, count := range p.choiceCounts {
		key := slices.Clone(s.key)
		key[len(key)-1] = randomSlot(count)
		c.add(s.nat(expr.NATTypeDestNAT, key))
	}
}

// serviceChain leads a guest to the services of its network.
func (p policy) serviceChain() *chain {
	c := regularChain("dnat_service")
	for _, f := range families {
		c.add(unchosen[f].has(), f.dnatToSource())
		p.addBackendSlots(c, choices[f])
	}
	return c
}

// addServiceSources adds the rules for the source of a connection to a replica. A guest of its network keeps its address,
// unless it has reached itself.
func (p policy) addServiceSources(c *chain) {
	for _, f := range families {
		c.add(loops[f].nat(expr.NATTypeSourceNAT, loops[f].key))
	}
	for _, n := range p.networks {
		c.add(fromInside, from(n.Prefix), to(n.Prefix), replicas[ip].has(), accept)
		c.add(fromInside, from(n.Prefix6), to(n.Prefix6), replicas[ip6].has(), accept)
	}
}

// hostModeChain refuses the outside clients of a port with Forward.HostMode that would lose their address in the tunnel.
func hostModeChain() *chain {
	c := baseChain("forward_host_mode", nftables.ChainTypeFilter, nftables.ChainHookForward, priorityFilter+late)
	// nft can restore a saved rule with conntrack's port only if the protocol comes first.
	for _, f := range families {
		c.add(isNew, fromOutside, toTunnel, protocol(netplan.TCP), hostMode[f].has(), resetTCP)
		c.add(isNew, fromOutside, toTunnel, protocol(netplan.UDP), hostMode[f].has(), refuse)
	}
	return c
}
