package kernel

import (
	"iter"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// allSets lists the sets of the table.
var allSets []*set

func newSet(s set) *set {
	allSets = append(allSets, &s)
	return &s
}

// setPair is a set for each address family.
type setPair map[*family]*set

func newSetPair(name string, key func(*family) []field) setPair {
	return setPair{
		ip:  newSet(set{name: name + "4", family: ip, key: key(ip)}),
		ip6: newSet(set{name: name + "6", family: ip6, key: key(ip6)}),
	}
}

// newMapPair returns a pair whose elements have an address and a port as their value.
func newMapPair(name string, key func(*family) []field) setPair {
	pair := newSetPair(name, key)
	pair[ip].isMap = true
	pair[ip6].isMap = true
	return pair
}

func (p setPair) of(a netip.Addr) *set { return p[familyOf(a)] }

func byAddress(f *family) []field        { return []field{f.daddr} }
func byPort(*family) []field             { return []field{l4proto, dport} }
func byAddressAndPort(f *family) []field { return []field{f.daddr, l4proto, dport} }

var (
	// sources are the addresses that the guest at each tap may use.
	sources = newSetPair("sources", func(f *family) []field { return []field{iifname, etherSaddr, f.saddr} })
	// nodes is Plan.Nodes, and hosts has the Peer.Sources of all hosts.
	nodes = newSetPair("nodes", byAddress)
	hosts = newSetPair("hosts", byAddress)
	// floating is Plan.Floating.
	floating = newSetPair("floating", byAddress)
	// ports and portsAt lead from the published ports to their guests: those at all addresses, and those at one.
	ports   = newMapPair("ports", byPort)
	portsAt = newMapPair("ports_at", byAddressAndPort)
	// busy and busyAt are the keys of these maps that a program of the host uses.
	busy   = newSetPair("busy", byPort)
	busyAt = newSetPair("busy_at", byAddressAndPort)
	// targets are the values of these maps that are guests of this host.
	targets = newSetPair("targets", byAddressAndPort)
	// hostMode has the guest's address and the host's port for each port with Forward.HostMode.
	hostMode = newSetPair("host_mode", func(f *family) []field {
		return []field{f.daddr, l4proto, conntrack(nftables.TypeInetService, expr.CtKeyPROTODST)}
	})
	// stopped are the addresses of this host's VMs that have no process.
	stopped = newSetPair("stopped", byAddress)
	// hairpins are the nodes' addresses at which guests reach published ports, and bridged is Plan.Bridged.
	hairpins = newSetPair("hairpins", byAddress)
	bridged  = newSetPair("bridged", byAddress)
	// vmConnections counts the connections that each VM of this host has opened.
	vmConnections = newSet(set{name: "vm_connections", key: []field{iifgroup}, isDynamic: true})
	// connections counts those of each address on another host.
	connections = setPair{
		ip:  newSet(set{name: "connections4", family: ip, key: []field{ip.saddr}, isDynamic: true}),
		ip6: newSet(set{name: "connections6", family: ip6, key: []field{ip6.saddr}, isDynamic: true}),
	}
	// containers are Docker's bridges.
	containers = newSet(set{name: "containers", key: []field{oifname}})
	// guarded are the interfaces that forward IPv4 only because of Blixard.
	guarded = newSet(set{name: "guarded", key: []field{iifname}})
	// bridges has each bridge as input and output, if bridged packets pass the rules.
	bridges = newSet(set{name: "bridges", key: []field{iifname, oifname}})
)

// elements has the keys of a set, with their values for a map. A map of elements never changes once it is complete.
type elements map[string]string

// contents has the elements of some sets.
type contents map[*set]elements

func newContents(pairs ...setPair) contents {
	c := contents{}
	for _, p := range pairs {
		c[p[ip]] = elements{}
		c[p[ip6]] = elements{}
	}
	return c
}

// addAddress adds an element to a pair whose key is one address.
func (c contents) addAddress(pair setPair, a netip.Addr) { c[pair.of(a)][element(a.AsSlice())] = "" }

func (c contents) hasAddress(pair setPair, a netip.Addr) bool {
	_, found := c[pair.of(a)][element(a.AsSlice())]
	return found
}

// portKey returns the key of a port in one of two sets: that for all addresses, or that for one.
func portKey(all, at setPair, address netip.Addr, p netplan.Protocol, port uint16) (*set, string) {
	if address.IsUnspecified() {
		return all.of(address), element([]byte{byte(p)}, portBytes(port))
	}
	return at.of(address), element(address.AsSlice(), []byte{byte(p)}, portBytes(port))
}

func targetValue(to netip.AddrPort) string { return element(to.Addr().AsSlice(), portBytes(to.Port())) }

func nodeContents(t *netplan.Table) contents {
	plan := &t.Plan
	c := newContents(nodes, hairpins, bridged, hosts, floating)
	for a := range plan.Floating.All() {
		c.addAddress(floating, a)
	}

	for a := range plan.Nodes.All() {
		c.addAddress(nodes, a)
		if t.OffersPortsAt(a) {
			c.addAddress(hairpins, a)
		}
	}
	for a := range plan.Bridged.All() {
		c.addAddress(bridged, a)
	}

	for _, peers := range []*netplan.Set[netplan.Peer]{&plan.Self, &plan.Peers} {
		for p := range peers.All() {
			for _, source := range p.Sources() {
				c.addAddress(hosts, source)
			}
		}
	}
	return c
}

func portContents(plan *netplan.Plan) contents {
	c := newContents(ports, portsAt, hostMode)
	for f := range plan.Forwards.All() {
		if f.HostMode {
			c.addHostMode(f)
		}
		if f.Service != "" { // serviceContents has its ports
			continue
		}
		for port := range f.All() {
			s, key := portKey(ports, portsAt, f.Listen, f.Protocol, port)
			c[s][key] = targetValue(f.Target(port))
		}
	}
	return c
}

func (c contents) addHostMode(forward netplan.Forward) {
	guest := forward.To.Addr()
	for port := range forward.All() {
		key := element(guest.AsSlice(), []byte{byte(forward.Protocol)}, portBytes(port))
		c[hostMode.of(guest)][key] = ""
	}
}

// guestContents lets a VM or a container send from all its addresses through each of its taps. A guest with several networks
// chooses the interface for a reply by the client's address, and not by that of the published port.
func guestContents(plan *netplan.Plan, guests iter.Seq2[string, netplan.Guest]) contents {
	c := newContents(sources, targets, stopped)

	addressesBySender := map[string][]netip.Addr{}
	for _, guest := range guests {
		addressesBySender[guest.Sender()] = append(addressesBySender[guest.Sender()], addressesOf(guest)...)
	}
	onThisHost := map[netip.Addr]bool{}
	for tap, guest := range guests {
		for _, address := range addressesBySender[guest.Sender()] {
			key := element(nameBytes(tap), macOf(guest), address.AsSlice())
			c[sources.of(address)][key] = ""
			onThisHost[address] = true
		}
	}

	// A guest of the plan that has no tap has no process.
	for guest := range plan.Guests.All() {
		for _, address := range addressesOf(guest) {
			if !onThisHost[address] {
				c.addAddress(stopped, address)
				onThisHost[address] = true
			}
		}
	}

	// Hosts with an older table still use the released ports.
	forwards := slices.Collect(plan.Forwards.All())
	forwards = slices.AppendSeq(forwards, plan.Released.All())
	for _, forward := range forwards {
		if onThisHost[forward.To.Addr()] {
			c.addTargets(forward)
		}
	}
	return c
}

// addTargets adds the guest's side of each port of a range.
func (c contents) addTargets(forward netplan.Forward) {
	guest := forward.To.Addr()
	for port := range forward.All() {
		guestPort := forward.Target(port).Port()
		key := element(guest.AsSlice(), []byte{byte(forward.Protocol)}, portBytes(guestPort))
		c[targets.of(guest)][key] = ""
	}
}
