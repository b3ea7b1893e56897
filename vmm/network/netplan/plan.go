package netplan

import (
	"iter"
	"math"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Plan is what one host must set up for the routed networks.
type Plan struct {
	// Networks are routed into the tunnel, except for the addresses of Guests.
	Networks Set[Network]
	// HostPorts are the exceptions to the rule that guests reach no node.
	HostPorts Set[HostPorts]
	// Self has one entry, once this host has its tunnel addresses.
	Self Set[Peer]
	// Peers are the other hosts that have a tunnel.
	Peers Set[Peer]
	// Routes lead to the VMs and the Peer.Sources of other hosts.
	Routes Set[Route]
	// Guests are the interfaces that may send on this host.
	Guests Set[Guest]
	// Forwards are the published ports of the whole cluster.
	Forwards Set[Forward]
	// Released are the Forwards of replicas that are being deleted. A host with an older table still uses them.
	Released Set[Forward]
	// Services, Replicas and BackendSlots lead the clients of all services to replicas.
	Services     Set[Service]
	Replicas     Set[Replica]
	BackendSlots Set[BackendSlot]
	// Ingresses may connect to Upstreams, the TCP ports of the domains, whatever their networks are.
	Ingresses Set[netip.Addr]
	Upstreams Set[netip.AddrPort]
	// Nodes are the addresses of all nodes, and those of Floating.
	Nodes Set[netip.Addr]
	// Floating are the floating addresses that no other machine has.
	Floating Set[netip.Addr]
	// Advertised are the Nodes that are the address of a node in the state, and were not only reported by a host.
	Advertised Set[netip.Addr]
	// Bridged are the addresses of VMs in networks on a bridge, which are closed as all other networks are.
	Bridged Set[netip.Addr]
	// Subnets are the networks in which nodes have an address.
	Subnets Set[netip.Prefix]
	// BlockLAN closes Subnets and PrivateRanges to guests.
	BlockLAN bool
	// PeersAcceptPublicSources is set once no host can have release 0.1.0, whose tunnel drops the packets of a
	// Peer.PublicSource. Until then, a host uses that source only for its own guests.
	PeersAcceptPublicSources bool
}

// Settle forgets the changes of all sets, after the caller has carried them out.
func (p *Plan) Settle() {
	p.Networks.settle()
	p.HostPorts.settle()
	p.Self.settle()
	p.Peers.settle()
	p.Routes.settle()
	p.Guests.settle()
	p.Forwards.settle()
	p.Released.settle()
	p.Services.settle()
	p.Replicas.settle()
	p.BackendSlots.settle()
	p.Ingresses.settle()
	p.Upstreams.settle()
	p.Nodes.settle()
	p.Floating.settle()
	p.Advertised.settle()
	p.Bridged.settle()
	p.Subnets.settle()
}

// Network is a routed network.
type Network struct {
	Name            string
	Prefix, Prefix6 netip.Prefix
	// Gateway is the guests' router and name server on every host.
	Gateway netip.Addr
	// Internal is set if guests have no way out.
	Internal bool
	// NamesHaveIPv6 is set if names also resolve to IPv6 addresses.
	NamesHaveIPv6 bool
	// Project is empty for a network that each editor can join.
	Project string
}

// Ports is a range of ports.
type Ports struct {
	Protocol    Protocol
	First, Last uint16
}

// Contains reports whether a port is in the range.
func (r Ports) Contains(protocol Protocol, port uint16) bool {
	return protocol == r.Protocol && r.First <= port && port <= r.Last
}

// All returns the ports in ascending order.
func (r Ports) All() iter.Seq[uint16] {
	return func(yield func(uint16) bool) {
		for port := int(r.First); port <= int(r.Last); port++ {
			if !yield(uint16(port)) {
				return
			}
		}
	}
}

// Protocol is the number of a protocol in the IP header.
type Protocol uint8

// The protocols that have ports.
const (
	TCP Protocol = 6
	UDP Protocol = 17
)

// Network returns the name of the protocol in package net.
func (p Protocol) Network() string {
	if p == UDP {
		return "udp"
	}
	return "tcp"
}

// HostPorts are ports of the nodes that the guests of a network may connect to.
type HostPorts struct {
	Network string
	Ports
}

// Peer is one end of the tunnel.
type Peer struct {
	Node uint64
	// Key is the host's public WireGuard key.
	Key [32]byte
	// Endpoint is where the host receives WireGuard's packets. The value is not valid if the node has no
	// port, or until its name is resolved.
	Endpoint netip.AddrPort
	// Address and Address6 are the sources of the packets that the host itself sends to VMs, except for public clients.
	Address, Address6 netip.Addr
	// Root is set if the host's mode is ROOT.
	Root bool
}

// Route means that packets to an address go to a node, and that no other node may send from that address.
type Route struct {
	Address netip.Addr
	Node    uint64
}

// Guest is an interface of a VM on a routed network. The containers of a pod have its UID, and names of their own.
type Guest struct {
	UID, Name, Network string
	// MAC is in lower case, with colons.
	MAC               string
	Address, Address6 netip.Addr
	// First is set for the VM's first interface, which has its default route.
	First bool
	// Last is set unless a later interface of the VM is on a routed network.
	Last bool
}

// Sender identifies the VM, or the container of a pod, that has the interface. Only it may send from the addresses.
func (g Guest) Sender() string { return g.UID + " " + g.Name }

// Forward is a range of published ports in one address family.
type Forward struct {
	UID string
	// Listen is the address at which hosts offer the ports. 0.0.0.0 and :: stand for all addresses of a host.
	Listen netip.Addr
	Ports
	// To is the destination of the first port.
	To netip.AddrPort
	// Service is set if the VM shares the ports as a replica. Plan.BackendSlots then has their destinations.
	Service string
	// HostMode is set if a host with root passes no outside client on to another host.
	HostMode bool
}

// Frontend returns the frontend for one port of a range that a service has.
func (f Forward) Frontend(port uint16) Frontend {
	return Frontend{f.Protocol, netip.AddrPortFrom(f.Listen, port)}
}

// Target returns the destination of one port of the range.
func (f Forward) Target(port uint16) netip.AddrPort {
	return netip.AddrPortFrom(f.To.Addr(), f.To.Port()+port-f.First)
}

func (t *Table) planNetwork(row *logv1.ClusterNetwork, d direction) {
	network, routed := parseNetwork(row)
	if !routed {
		return
	}
	t.Plan.Networks.count(network, d)

	if network.Internal { // its guests reach no node
		return
	}
	for _, allowed := range row.Spec.HostPorts {
		if ports, valid := parsePorts(allowed.Protocol, allowed.Port, allowed.Count); valid {
			t.Plan.HostPorts.count(HostPorts{Network: network.Name, Ports: ports}, d)
		}
	}
}

func (t *Table) planPeer(row *logv1.Peer, d direction) {
	advertised, port := t.advertisedBy(row)
	t.planAddresses(row, advertised, d)

	peer := Peer{
		Node:     row.NodeId,
		Address:  parseAddress(row.TunnelAddress),
		Address6: parseAddress(row.TunnelAddress6),
		Root:     row.Mode == logv1.NetworkMode_NETWORK_MODE_ROOT,
	}
	if !peer.Address.Is4() || !peer.Address6.Is6() { // the node has no tunnel addresses
		return
	}
	copy(peer.Key[:], row.PublicKey)
	if len(advertised) > 0 && port != 0 {
		peer.Endpoint = netip.AddrPortFrom(advertised[0], port)
	}

	hasKey := len(row.PublicKey) >= len(peer.Key)
	if peer.Node == t.self {
		t.Plan.Self.count(peer, d)
	} else if hasKey {
		t.Plan.Peers.count(peer, d)
		for _, source := range peer.Sources() {
			t.Plan.Routes.count(Route{Address: source, Node: peer.Node}, d)
		}
	}
}

// advertisedBy returns the IP addresses that the address of a node stands for, and the port of its WireGuard or 0.
func (t *Table) advertisedBy(row *logv1.Peer) (addresses []netip.Addr, port uint16) {
	host, port := splitAddress(row.Address)
	if reported := uint16(row.Port); reported != 0 {
		port = reported
	}

	if literal := parseAddress(host); literal.IsValid() {
		return []netip.Addr{literal}, port
	}
	return t.resolved[host], port
}

func (t *Table) planEndpoint(row *logv1.Endpoint, d direction) {
	for _, container := range row.Containers {
		t.planEndpoint(container, d)
	}
	t.planDomains(row, d)

	isRouted := func(iface *logv1.EndpointInterface) bool { return iface.Address6 != "" }
	for i, iface := range row.Interfaces {
		nic := NIC{VM: row, Interface: iface}
		t.indexNIC(nic, d)

		guest := Guest{
			UID:      row.Uid,
			Name:     row.Name,
			Network:  iface.Network,
			MAC:      strings.ToLower(iface.Mac),
			Address:  parseAddress(iface.Address),
			Address6: parseAddress(iface.Address6),
			First:    i == 0,
			Last:     !slices.ContainsFunc(row.Interfaces[i+1:], isRouted),
		}
		switch {
		case guest.Address.Is4() && guest.Address6.Is6():
			t.planRouted(nic, guest, d)
		case guest.Address.Is4(): // only a routed network has IPv6
			t.Plan.Bridged.count(guest.Address, d)
		}
	}
}

// planRouted counts the entries of an interface on a routed network.
func (t *Table) planRouted(nic NIC, guest Guest, d direction) {
	vm := nic.VM
	switch vm.NodeId {
	case 0:
	// The VM has no host, and so no route.
	case t.self:
		t.Plan.Guests.count(guest, d)
	default:
		t.Plan.Routes.count(Route{Address: guest.Address, Node: vm.NodeId}, d)
		t.Plan.Routes.count(Route{Address: guest.Address6, Node: vm.NodeId}, d)
	}

	forwards := &t.Plan.Forwards
	if vm.PortsReleased {
		forwards = &t.Plan.Released
	}
	for _, forward := range forwardsOf(nic) {
		forwards.count(forward, d)
	}

	if nic.Interface.ServiceAddress != "" {
		t.services.nics.update(vm.Service, nic, d)
		t.services.touched[vm.Service] = true
	}
}

// forwardsOf returns the published ports of an interface, with one entry for each range and address family.
func forwardsOf(m NIC) (list []Forward) {
	for _, published := range m.Interface.Ports {
		ports, validOnHost := parsePorts(published.Protocol, published.HostPort, published.Count)
		_, validInGuest := parsePorts(published.Protocol, published.GuestPort, published.Count)
		if !validOnHost || !validInGuest {
			continue
		}

		for _, listen := range listenAddresses(published.Address) {
			guest := m.Interface.Address
			if listen.Is6() {
				guest = m.Interface.Address6
			}
			list = append(list, Forward{
				UID:      m.VM.Uid,
				Listen:   listen,
				Ports:    ports,
				To:       netip.AddrPortFrom(parseAddress(guest), uint16(published.GuestPort)),
				Service:  m.VM.Service,
				HostMode: published.HostMode,
			})
		}
	}
	return list
}

// listenAddresses returns the values of Forward.Listen for the address of a published port, which may be empty.
func listenAddresses(text string) []netip.Addr {
	if text == "" {
		return []netip.Addr{netip.IPv4Unspecified(), netip.IPv6Unspecified()}
	}
	if address := parseAddress(text); address.IsValid() {
		return []netip.Addr{address}
	}
	return nil
}

func (t *Table) planFloating(row *logv1.FloatingAddress, d direction) {
	if a := parseAddress(row.Address); a.IsValid() && row.Verified {
		t.Plan.Nodes.count(a, d)
		t.Plan.Floating.count(a, d)
	}
}

func parseNetwork(row *logv1.ClusterNetwork) (n Network, routed bool) {
	spec := row.GetSpec()
	n = Network{Name: row.GetName(), Gateway: parseAddress(spec.GetGateway()), Internal: spec.GetInternal()}
	n.NamesHaveIPv6 = spec.GetIpv6()
	n.Project = row.GetProject()
	n.Prefix, _ = netip.ParsePrefix(spec.GetCidr())
	n.Prefix6, _ = netip.ParsePrefix(spec.GetCidr6())
	hasAddresses := n.Prefix.Addr().Is4() && n.Prefix6.Addr().Is6() && n.Gateway.Is4()
	return n, spec.GetBridge() == "" && hasAddresses
}

func parsePorts(protocol blixardv1.Protocol, first, count uint32) (r Ports, ok bool) {
	last := uint64(first) + uint64(max(count, 1)) - 1
	r = Ports{Protocol: TCP, First: uint16(first), Last: uint16(last)}
	if protocol == blixardv1.Protocol_PROTOCOL_UDP {
		r.Protocol = UDP
	}
	return r, first > 0 && last <= math.MaxUint16
}

// parseAddress returns the zero value for a text that is not an address.
func parseAddress(text string) netip.Addr {
	a, _ := netip.ParseAddr(text)
	return a.Unmap().WithZone("")
}

// splitAddress splits HOST:PORT. The port is 0 if the text has none.
func splitAddress(text string) (host string, port uint16) {
	host, digits, _ := strings.CutLast(text, ":")
	n, err := strconv.ParseUint(digits, 10, 16)
	if err != nil {
		return "", 0
	}
	return strings.Trim(host, "[]"), uint16(n)
}
