package netplan

import (
	"net/netip"
	"slices"
)

// ClosedRanges returns the destinations that no guest reaches: its host's loopback, addresses that are
// valid only on one link, and the metadata services of clouds.
func ClosedRanges() []netip.Prefix { return slices.Clone(closedRanges) }

// PrivateRanges returns the destinations that Plan.BlockLAN closes, besides Plan.Subnets.
func PrivateRanges() []netip.Prefix { return slices.Clone(privateRanges) }

var closedRanges = parsePrefixes(
	"0.0.0.0/8", "127.0.0.0/8", "224.0.0.0/4", "255.255.255.255/32", "::/127", "fe80::/10", "ff00::/8",
	"169.254.0.0/16",                           // link-local, with the metadata of most clouds
	"100.100.100.200/32",                       // Alibaba
	"168.63.129.16/32",                         // Azure's WireServer
	"192.0.0.192/32", "fd00:c1::a9fe:a9fe/128", // Oracle
	"fd00:ec2::/32",         // AWS
	"fd20:ce::254/128",      // Google
	"fd00:42::42/128",       // Scaleway
	"fd00:a9fe:a9fe::1/128", // Akamai
)

// privateRanges are those of RFC 1918, RFC 6598 and RFC 4193.
var privateRanges = parsePrefixes("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "100.64.0.0/10", "fc00::/7")

// MayLeave reports whether a guest of a network may open a connection to the outside, with its host's
// address. Published ports are not outside: the caller handles them first.
func (t *Table) MayLeave(network string, protocol Protocol, to netip.AddrPort) bool {
	address := to.Addr().Unmap()
	contains := func(p netip.Prefix) bool { return p.Contains(address) }

	source, routed := t.Network(network)
	if !routed || source.Internal {
		return false
	}
	if slices.ContainsFunc(closedRanges, contains) {
		return false
	}

	// The host's address must not become a way into another network of the cluster.
	if t.Plan.Bridged.Has(address) {
		return false
	}
	if t.IsRouted(address) {
		return false
	}

	if t.Plan.Nodes.Has(address) {
		return t.AllowsHostPort(network, protocol, to.Port())
	}
	if !t.Plan.BlockLAN {
		return true
	}
	inLAN := slices.ContainsFunc(privateRanges, contains) || containsFunc(&t.Plan.Subnets, contains)
	return !inLAN
}

// IsRouted reports whether an address is in the range of a routed network, or in that of the public sources.
func (t *Table) IsRouted(address netip.Addr) bool {
	if PublicSources.Contains(address) || PublicSources6.Contains(address) {
		return true
	}
	return containsFunc(&t.Plan.Networks, func(n Network) bool { return n.Prefix.Contains(address) || n.Prefix6.Contains(address) })
}

// IsTunnelAddress reports whether a host, which may be this one, has an address as its end of the tunnel.
func (t *Table) IsTunnelAddress(address netip.Addr) bool {
	hasAddress := func(p Peer) bool { return p.Address == address || p.Address6 == address }
	return containsFunc(&t.Plan.Self, hasAddress) || containsFunc(&t.Plan.Peers, hasAddress)
}

// OffersPortsAt reports whether this host leads its guests from a node's address to the published ports. A host could
// report any address as its own. So such an address counts only in a subnet of this host, where a lie could also use ARP.
func (t *Table) OffersPortsAt(address netip.Addr) bool {
	if t.Plan.Advertised.Has(address) || t.Plan.Floating.Has(address) {
		return true
	}
	return t.Plan.Nodes.Has(address) && t.isInOwnSubnet(address)
}

// AllowsHostPort reports whether the guests of a network may connect to a port of the nodes.
func (t *Table) AllowsHostPort(network string, protocol Protocol, port uint16) bool {
	return containsFunc(&t.Plan.HostPorts, func(h HostPorts) bool {
		return h.Network == network && h.Contains(protocol, port)
	})
}

func containsFunc[T comparable](s *Set[T], matches func(T) bool) bool {
	for entry := range s.All() {
		if matches(entry) {
			return true
		}
	}
	return false
}

func parsePrefixes(texts ...string) (list []netip.Prefix) {
	for _, text := range texts {
		list = append(list, netip.MustParsePrefix(text))
	}
	return list
}
