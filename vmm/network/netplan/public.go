package netplan

import (
	"net/netip"
	"slices"
)

// A host that relays a client replaces the client's address with one of its own, so that the replies return through it.
// Many programs trust private addresses, so the substitute must be of the same class as the original. Each host therefore
// has two kinds of sources:
//
//	client                          source                  example
//	private, or a VM                tunnel address          10.210.255.254
//	any other, a "public client"    public source           247.210.255.254
//
// No machine has a public source on an interface. The sources derive from the tunnel address, so the cluster stores none.

// The ranges of the public sources, which the internet does not route. The first is reserved (RFC 1112), and no release has
// accepted it for a network. The second is for benchmarks (RFC 5180), and networks have only unique local addresses.
var (
	PublicSources  = netip.MustParsePrefix("247.0.0.0/8")
	PublicSources6 = netip.MustParsePrefix("2001:2:0:247::/64")
)

// DefaultNetwork is the network that has the tunnel addresses.
const DefaultNetwork = "default"

var privateClientRanges = slices.Concat(privateRanges, parsePrefixes("127.0.0.0/8", "169.254.0.0/16", "::1/128", "fe80::/10"))

// PrivateClientRanges returns the addresses of the clients that are not public.
func PrivateClientRanges() []netip.Prefix { return slices.Clone(privateClientRanges) }

// IsPublicClient reports whether a relayed client must get a public source. A public source counts as such a client itself,
// because a connection can pass two relays. The zero value stands for the host or a VM.
func IsPublicClient(client netip.Addr) bool {
	client = client.Unmap().WithZone("")
	contains := func(p netip.Prefix) bool { return p.Contains(client) }
	return client.IsValid() && !slices.ContainsFunc(privateClientRanges, contains)
}

// PublicSource returns the IPv4 address from which a host relays public clients, or the zero value without a tunnel address.
// It is unique, because no network is larger than a /8.
func (p Peer) PublicSource() netip.Addr {
	if !p.Address.Is4() {
		return netip.Addr{}
	}
	source := p.Address.As4()
	source[0] = PublicSources.Addr().As4()[0]
	return netip.AddrFrom4(source)
}

// PublicSource6 is PublicSource for IPv6. It ends with the IPv4 source.
func (p Peer) PublicSource6() netip.Addr {
	if !p.Address.Is4() {
		return netip.Addr{}
	}
	source := PublicSources6.Addr().As16()
	*(*[4]byte)(source[12:]) = p.PublicSource().As4()
	return netip.AddrFrom16(source)
}

// Sources returns all addresses from which a host sends to VMs.
func (p Peer) Sources() []netip.Addr {
	return []netip.Addr{p.Address, p.Address6, p.PublicSource(), p.PublicSource6()}
}

// SourceFor returns the address from which this host relays a client to a guest, or the zero value if it has none.
func (t *Table) SourceFor(client, guest netip.Addr) netip.Addr {
	self, _ := t.Self()
	nic, _ := t.NICAt(guest)
	isAccepted := nic.VM.GetNodeId() == t.self || t.Plan.PeersAcceptPublicSources
	usesPublicSource := isAccepted && IsPublicClient(client)

	switch {
	case usesPublicSource && guest.Is4():
		return self.PublicSource()
	case usesPublicSource:
		return self.PublicSource6()
	case guest.Is4():
		return self.Address
	}
	return self.Address6
}
