package kernel

import (
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// policy is all that the rules depend on. A VM, a host or a published port costs only elements of sets.
type policy struct {
	self netplan.Peer // only its addresses
	// dnsPorts are the ports of the name server at self.Address.
	dnsPorts map[netplan.Protocol]uint16
	// networks are those with a guest on this host, and hostPorts their exceptions. Both are sorted.
	networks  []netplan.Network
	hostPorts []netplan.HostPorts
	// lan are the ranges that the setting block_lan closes.
	lan []netip.Prefix
	// peersAcceptPublicSources is that of the plan.
	peersAcceptPublicSources bool
	// maxConnections limits those of one VM.
	maxConnections uint32
	// guard6 is set if the host forwards IPv6 only because of Blixard.
	guard6 bool
	// choiceCounts are the values of BackendSlot.Count, sorted.
	choiceCounts []int
	handovers    []netplan.Handover
}

// chain is a chain of the table with its rules.
type chain struct {
	nftables.Chain
	rules []term
}

func (c *chain) add(terms ...term) { c.rules = append(c.rules, slices.Concat(terms...)) }

func regularChain(name string) *chain { return &chain{Chain: nftables.Chain{Name: name}} }

func baseChain(name string, kind nftables.ChainType, hook *nftables.ChainHook, priority nftables.ChainPriority) *chain {
	return &chain{Chain: nftables.Chain{Name: name, Type: kind, Hooknum: hook, Priority: &priority}}
}

// The priorities of nft(8).
const (
	priorityRaw    = -300
	priorityFilter = 0
	priorityDNAT   = -100
	prioritySNAT   = 100
	// late lets the translations of other programs win, such as the published ports of Docker.
	late = 10
)

// The ports of the services that the gateway offers.
const (
	dnsPort  = 53
	dhcpPort = 67
)

var (
	loopback  = netip.MustParsePrefix("127.0.0.0/8")
	loopback6 = netip.IPv6Loopback()
)

// chains returns all chains. Their names don't depend on the policy.
func (p policy) chains() []*chain {
	return slices.Concat(
		p.sourceChains(),
		p.limitChains(),
		p.dnatChains(),
		p.forwardChains(),
		p.hostChains(),
		stoppedChains(),
		relayChains(),
		[]*chain{hostModeChain()},
		p.snatChains(),
	)
}

// sourceChains check each packet before conntrack sees it. WireGuard has checked the sources in the tunnel.
func (p policy) sourceChains() []*chain {
	c := baseChain("sources", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, priorityRaw)
	c.add(fromLoopback, accept)
	c.add(to(loopback), drop)
	c.add(fromOutside, hasInsideSource, drop)
	c.add(fromOutside, accept)
	c.add(fromTunnel, accept)
	c.add(fromRelay, accept)
	for _, f := range families {
		c.add(isEthernet, sources[f].has(), accept)
	}
	c.add(drop)
	return []*chain{c}
}

// limitChains keep one guest from filling conntrack's table. The host would then drop all new connections, also its own.
func (p policy) limitChains() []*chain {
	c := baseChain("limits", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, priorityDNAT-late)

	// Any visitor can cause a query of the ingress, which must not use up its connections. The source ports limit these flows.
	for _, n := range p.networks {
		c.add(fromInside, ingresses.has(ip.saddr), from(n.Prefix), to(only(n.Gateway)), toPort(netplan.UDP, dnsPort), accept)
	}
	c.add(fromTap, isNew, vmConnections.countsOver(p.maxConnections), drop)
	c.add(fromTap, accept)

	// Another host has limited its VMs already, but its table may be larger.
	for _, f := range families {
		c.add(fromInside, isNew, hosts[f].has(f.saddr), accept) // the clients of a published port
		c.add(fromInside, isNew, connections[f].countsOver(p.maxConnections), drop)
	}
	return []*chain{c}
}

// dnatChains lead new connections to published ports, and from the gateway's address to the host.
func (p policy) dnatChains() []*chain {
	publish := regularChain("publish")
	unlessBusy := regularChain("publish_unless_busy")
	for _, f := range families {
		publish.add(portsAt[f].dnat())
		p.addBackendSlots(publish, sharedPortsAt[f])
		publish.add(ports[f].dnat())
		p.addBackendSlots(publish, sharedPorts[f])
		unlessBusy.add(busyAt[f].has(), goBack)
		unlessBusy.add(busy[f].has(), goBack)
	}
	unlessBusy.add(goTo(publish.Name))

	hairpin := p.hairpinChain(publish)
	service := p.serviceChain()
	guest := p.guestDNATChain(hairpin, service)

	// A floating address belongs to the cluster, so no program of its holder keeps a published port there.
	arriving := baseChain("dnat_arriving", nftables.ChainTypeNAT, nftables.ChainHookPrerouting, priorityDNAT+late)
	arriving.add(fromTunnel, accept)
	arriving.add(fromInside, goTo(guest.Name))
	for _, f := range families {
		arriving.add(floating[f].has(), toThisHost, jump(publish.Name))
	}
	arriving.add(hasSocket, accept) // the busy sets follow a new program only after a second
	arriving.add(toThisHost, goTo(unlessBusy.Name))

	local := baseChain("dnat_local", nftables.ChainTypeNAT, nftables.ChainHookOutput, priorityDNAT+late)
	for _, f := range families {
		local.add(floating[f].has(), toThisHost, jump(publish.Name))
	}
	local.add(toThisHost, goTo(unlessBusy.Name))
	return []*chain{publish, unlessBusy, hairpin, service, guest, arriving, local}
}

// hairpinChain leads guests to published ports, except the guests of internal networks. A guest's own host translates
// the ports of all nodes. Otherwise the guest could reach the program that keeps a node from offering a port.
func (p policy) hairpinChain(publish *chain) *chain {
	c := regularChain("hairpin")
	for _, n := range p.networks {
		if n.Internal {
			c.add(from(n.Prefix), goBack)
			c.add(from(n.Prefix6), goBack)
		}
	}
	c.add(goTo(publish.Name))
	return c
}

// guestDNATChain translates the destinations of a guest: the gateway, services, and the published ports of nodes.
func (p policy) guestDNATChain(hairpin, service *chain) *chain {
	c := regularChain("dnat_guest")
	for _, n := range p.networks {
		for _, proto := range []netplan.Protocol{netplan.UDP, netplan.TCP} {
			c.add(to(only(n.Gateway)), toPort(proto, dnsPort), dnat(p.self.Address, p.dnsPorts[proto]))
		}
	}

	const samePort = 0
	for _, n := range p.networks {
		c.add(to(only(n.Gateway)), jump(hairpin.Name))
		c.add(to(only(n.Gateway)), dnat(p.self.Address, samePort))
		c.add(from(n.Prefix), to(n.Prefix), jump(service.Name))
		c.add(from(n.Prefix6), to(n.Prefix6), jump(service.Name))
	}

	for _, f := range families {
		c.add(hairpins[f].has(), goTo(hairpin.Name))
	}
	c.add(toThisHost, goTo(hairpin.Name))
	return c
}

// forwardChains decide which packets pass through the host.
func (p policy) forwardChains() []*chain {
	foreign := p.forwardForeignChain()
	inside := p.forwardInsideChain()
	out := p.forwardOutChain()

	c := baseChain("forward", nftables.ChainTypeFilter, nftables.ChainHookForward, priorityFilter)
	c.add(fromOutside, toOutside, goTo(foreign.Name))
	c.add(isSYN, clampMSS)
	c.add(isRelated, accept)
	c.add(toOutside, isTranslated, isReply, accept) // to the client of a published port
	c.add(toOutside, goTo(out.Name))
	c.add(fromInside, goTo(inside.Name))

	// The remaining packets come from outside.
	c.add(isTranslated, accept)
	for _, f := range families {
		c.add(isReply, nodes[f].has(f.saddr), goTo(hostRepliesChain))
	}
	c.add(isReply, accept)
	c.add(drop)
	return []*chain{rejectionChain(), p.hostPortsChain(), p.hostRepliesChain(), foreign, inside, out, c}
}

// forwardForeignChain drops the traffic of others where the host forwards only because of Blixard.
func (p policy) forwardForeignChain() *chain {
	c := regularChain("forward_foreign")
	c.add(bridges.has(), accept)
	c.add(ip.term, guarded.has(), drop)
	if p.guard6 {
		c.add(ip6.term, drop)
	}
	return c
}

// forwardInsideChain decides about the packets between taps and the tunnel. Its rules need no state, so connections
// continue on the host to which a VM has moved.
func (p policy) forwardInsideChain() *chain {
	c := regularChain("forward_inside")
	c.add(isTranslated, accept)

	// Another host reaches only the published ports of guests, and gets only their replies.
	for _, f := range families {
		fromHost := hosts[f].has(f.saddr)
		toHost := hosts[f].has(f.daddr)
		c.add(fromHost, targets[f].has(), accept)
		c.add(toHost, targets[f].has(f.saddr, l4proto, sport), accept)

		// A replica finishes its connections after an update has changed its ports.
		c.add(fromHost, isEstablished, isOriginal, replicas[f].has(), accept)
		c.add(toHost, isReply, replicas[f].has(f.saddr), accept)
		c.add(fromHost, drop)
		c.add(toHost, drop)
	}

	for _, n := range p.networks {
		c.add(from(n.Prefix), to(n.Prefix), accept)
		c.add(from(n.Prefix6), to(n.Prefix6), accept)
	}
	addIngressRules(c)
	c.add(drop)
	return c
}

// forwardOutChain closes destinations outside to guests. A packet that reaches the end of the chain may leave.
func (p policy) forwardOutChain() *chain {
	c := regularChain("forward_out")
	c.add(fromTunnel, drop)
	c.add(isInvalid, drop) // NAT would leave the guest's address in it
	for _, n := range p.networks {
		c.add(to(n.Prefix), drop) // another program has deleted the routes
		c.add(to(n.Prefix6), drop)
		if n.Internal {
			c.add(from(n.Prefix), deny)
			c.add(from(n.Prefix6), deny)
		}
	}

	c.add(to(netplan.PublicSources), drop)
	c.add(to(netplan.PublicSources6), drop)

	for _, closed := range netplan.ClosedRanges() {
		c.add(to(closed), deny)
	}
	for _, f := range families {
		c.add(bridged[f].has(), deny)
		c.add(nodes[f].has(), goTo(hostPortsChain))
	}

	c.add(isTranslated, deny) // another program has redirected an address of the host
	c.add(containers.has(), deny)
	for _, closed := range p.lan {
		c.add(to(closed), deny)
	}
	return c
}

const (
	hostPortsChain   = "host_ports"
	hostRepliesChain = "host_replies"
)

// deny rejects a packet, and ends its connection.
var deny = goTo(rejectionChain().Name)

func rejectionChain() *chain {
	c := regularChain("rejection")
	c.add(isInvalid, drop)    // such as a late packet of an allowed connection
	c.add(lacksSYN, resetTCP) // an open connection would ignore an ICMP error
	c.add(reject)
	return c
}

// hostPortsChain decides about a guest's connection to a node.
func (p policy) hostPortsChain() *chain {
	c := regularChain(hostPortsChain)
	for _, n := range p.networks {
		for _, h := range p.hostPorts {
			if h.Network == n.Name {
				c.add(from(n.Prefix), toPorts(h.Ports), accept)
				c.add(from(n.Prefix6), toPorts(h.Ports), accept)
			}
		}
	}
	c.add(deny)
	return c
}

// hostRepliesChain is hostPortsChain for the node's replies.
func (p policy) hostRepliesChain() *chain {
	c := regularChain(hostRepliesChain)
	for _, n := range p.networks {
		for _, h := range p.hostPorts {
			if h.Network == n.Name {
				c.add(to(n.Prefix), fromPorts(h.Ports), accept)
				c.add(to(n.Prefix6), fromPorts(h.Ports), accept)
			}
		}
	}
	c.add(deny)
	return c
}

// hostChains decide about the packets between the host itself and guests.
func (p policy) hostChains() []*chain {
	// IPv6 has no route_localnet, and routes nothing from an interface to ::1. So the reply to a connection from
	// ::1 has the tunnel address while it is routed.
	reply := baseChain("loopback6", nftables.ChainTypeFilter, nftables.ChainHookPrerouting, priorityDNAT+late)
	reply.add(fromInside, to(only(loopback6)), setDaddr6(p.self.Address6))
	cameFromLoopback := conntrack(nftables.TypeIP6Addr, expr.CtKeySRC).is(loopback6.AsSlice()...)

	inside := regularChain("input_inside")
	inside.add(to(only(p.self.Address6)), cameFromLoopback, setDaddr6(loopback6))
	inside.add(isRelated, accept)
	inside.add(isReply, accept)
	inside.add(to(only(p.self.Address)), isPing, accept) // to the gateway, or from a peer's prober
	inside.add(fromTunnel, drop)
	for _, proto := range []netplan.Protocol{netplan.UDP, netplan.TCP} {
		inside.add(to(only(p.self.Address)), toPort(proto, p.dnsPorts[proto]), accept)
	}
	inside.add(toPort(netplan.UDP, dhcpPort), drop) // a packet socket has answered DHCP
	inside.add(goTo(hostPortsChain))

	input := baseChain("input", nftables.ChainTypeFilter, nftables.ChainHookInput, priorityFilter)
	input.add(fromInside, goTo(inside.Name))
	input.add(fromLoopback, accept)
	input.add(to(only(p.self.Address)), drop)
	input.add(to(only(p.self.Address6)), drop)

	return []*chain{reply, inside, input, p.outputChain()}
}

// outputChain decides about the packets that the host itself sends to guests.
func (p policy) outputChain() *chain {
	c := baseChain("output", nftables.ChainTypeFilter, nftables.ChainHookOutput, priorityFilter)
	c.add(toOutside, accept)
	c.add(isRelated, accept)
	for _, f := range families {
		c.add(f.term, protocol(f.icmp), accept)
	}

	for _, proto := range []netplan.Protocol{netplan.UDP, netplan.TCP} {
		nameServer := netplan.Ports{Protocol: proto, First: p.dnsPorts[proto], Last: p.dnsPorts[proto]}
		c.add(isReply, from(only(p.self.Address)), fromPorts(nameServer), accept)
	}
	c.add(isReply, goTo(hostRepliesChain))
	c.add(isTranslated, accept)

	// Conntrack has missed the start of this connection, which the guest may have opened while the table was missing.
	// The entry for this packet would turn the guest's packets into replies.
	c.add(isNew, lacksSYN, deny)

	c.add(isSentByRoot, accept)   // health checks; root could open the tap anyway
	c.add(isSentByRouter, accept) // the relay
	c.add(isSentByUser, deny)
	c.add(isEstablished, accept) // the last packets of a closed socket have no user
	c.add(deny)
	return c
}

// stoppedChains refuse the connections to a stopped VM that the other chains have accepted. The client would wait for minutes.
// A packet that still has the address of a service has found no replica.
func stoppedChains() []*chain {
	chains := []*chain{
		baseChain("forward_stopped", nftables.ChainTypeFilter, nftables.ChainHookForward, priorityFilter+late),
		baseChain("output_stopped", nftables.ChainTypeFilter, nftables.ChainHookOutput, priorityFilter+late),
	}
	for _, c := range chains {
		for _, f := range families {
			c.add(stopped[f].has(), protocol(netplan.TCP), resetTCP)
			c.add(stopped[f].has(), refuse)
			c.add(waiting[f].has(), drop)
			c.add(services[f].has(), isInvalid, drop)
			c.add(services[f].has(), protocol(netplan.TCP), resetTCP)
			c.add(services[f].has(), refuse)
		}
	}
	return chains
}

// snatChains give guests the host's address for the way out. A guest of this host sees the address of an outside client.
// All other clients of a published port get a source of this host, so that the replies return through it: see netplan.Table.SourceFor.
func (p policy) snatChains() []*chain {
	asPrivate := regularChain("snat_private_client")
	asPrivate.add(ip.term, snat(p.self.Address))
	asPrivate.add(ip6.term, snat(p.self.Address6))

	asPublic := regularChain("snat_public_client")
	asPublic.add(ip.term, snat(p.self.PublicSource()))
	asPublic.add(ip6.term, snat(p.self.PublicSource6()))

	asHost := regularChain("snat_to_host")
	asHost.add(fromInside, goTo(asPrivate.Name))
	for _, private := range netplan.PrivateClientRanges() {
		asHost.add(from(private), goTo(asPrivate.Name))
	}
	if !p.peersAcceptPublicSources {
		asHost.add(toTunnel, goTo(asPrivate.Name))
	}
	asHost.add(goTo(asPublic.Name))

	c := baseChain("snat_leaving", nftables.ChainTypeNAT, nftables.ChainHookPostrouting, prioritySNAT-late)
	c.add(fromInside, toOutside, masquerade)
	c.add(toOutside, accept)
	c.add(relaysPublicClient, goTo(asPublic.Name))
	p.addServiceSources(c)
	for _, client := range []term{toTunnel, fromInside, fromThisHost} {
		c.add(isTranslated, client, goTo(asHost.Name))
	}
	return []*chain{asPrivate, asPublic, asHost, c}
}
