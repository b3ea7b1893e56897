package links

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// Other nodes store the address of a node, and a server at a new address has no vote until they have recorded that.
// So this file rates the addresses of the machine by how long they will lead to it.

// Flaw is the reason why an address may not last. A higher value is worse.
type Flaw int

const (
	NoFlaw Flaw = iota
	// Leased addresses expire unless DHCP or a router renews them. Many machines have no others.
	Leased

	// A user may choose these addresses, but they are not detected.

	Deprecated
	// OnLocalBridge is an address on a bridge that has only guests and containers, such as docker0 or virbr0.
	OnLocalBridge

	// No node may have these addresses.

	Temporary // a privacy address of IPv6 (RFC 8981)
	LinkLocal
	OnOwnLink // on an interface that Blixard has created
	Floating
)

// IsFatal reports whether no node may advertise an address with the flaw.
func (f Flaw) IsFatal() bool { return f >= Temporary }

// Explain returns the problem of an address with the flaw, and the remedy. Both are empty for NoFlaw.
func (f Flaw) Explain(ip netip.Addr) (problem, remedy string) {
	const useAnother = "use a permanent address of this machine ('ip addr' shows them), or a DNS name"
	switch f {
	case Leased:
		return ip.String() + " comes from DHCP or a router, so it may change", "reserve the address in your router, or give this machine a static one"
	case Deprecated:
		return ip.String() + " is deprecated, so this machine may soon lose it", useAnother
	case OnLocalBridge:
		return ip.String() + " is on a bridge that has only guests and containers of this machine", useAnother
	case Temporary:
		return ip.String() + " is a temporary address, which this machine replaces within days", useAnother
	case LinkLocal:
		return ip.String() + " is a link-local address, which is valid on only one link", useAnother
	case OnOwnLink:
		return ip.String() + " is on an interface that Blixard creates and removes", useAnother
	case Floating:
		return ip.String() + " is a floating address, which moves between hosts", useAnother
	}
	return "", ""
}

// NodeAddress is an address of this machine, as a candidate for the address of its node.
type NodeAddress struct {
	IP   netip.Addr
	Flaw Flaw
	// Link is the name of the address's interface.
	Link string

	isOnTunnel bool // on a VPN or another point-to-point link
	subnet     netip.Prefix
}

// NodeAddresses are all addresses of this machine.
type NodeAddresses []NodeAddress

// ListNodeAddresses rates the addresses of this machine.
func ListNodeAddresses() (NodeAddresses, error) {
	addresses, err := allAddresses(netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list the addresses of this machine: %w", err)
	}
	all, err := Dump(netlink.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list the interfaces of this machine: %w", err)
	}

	var list NodeAddresses
	for _, a := range addresses {
		i := slices.IndexFunc(all, func(link netlink.Link) bool { return link.Attrs().Index == a.LinkIndex })
		if i < 0 || a.Flags&unix.IFA_F_DADFAILED != 0 { // the link has just gone, or another machine has the address
			continue
		}
		bits, _ := a.Mask.Size()
		list = append(list, NodeAddress{
			IP:         addressOf(a),
			Flaw:       flawOf(a, all[i], all),
			isOnTunnel: all[i].Attrs().Flags&net.FlagPointToPoint != 0,
			subnet:     netip.PrefixFrom(addressOf(a), bits),
			Link:       all[i].Attrs().Name,
		})
	}
	return list, nil
}

func flawOf(a netlink.Addr, link netlink.Link, all []netlink.Link) Flaw {
	ip := addressOf(a)
	switch {
	case isFloating(a):
		return Floating
	case strings.HasPrefix(link.Attrs().Name, Prefix) || isMarked(link):
		return OnOwnLink
	case ip.IsLinkLocalUnicast():
		return LinkLocal
	case ip.Is6() && a.Flags&unix.IFA_F_TEMPORARY != 0: // for IPv4, the same bit means "secondary"
		return Temporary
	case isLocalBridge(link, all):
		return OnLocalBridge
	case a.Flags&unix.IFA_F_DEPRECATED != 0:
		return Deprecated
	case a.Flags&unix.IFA_F_PERMANENT == 0:
		return Leased
	}
	return NoFlaw
}

// isLocalBridge reports whether a link is a bridge without a port that leaves the machine.
func isLocalBridge(link netlink.Link, all []netlink.Link) bool {
	leavesMachine := func(port netlink.Link) bool {
		isOfGuest := port.Type() == "veth" || port.Type() == "tuntap" || port.Type() == "dummy"
		return port.Attrs().MasterIndex == link.Attrs().Index && !isOfGuest
	}
	return link.Type() == "bridge" && !slices.ContainsFunc(all, leavesMachine)
}

// FlawOf returns the flaw of an address. Little is known about an address that the machine lacks, such as that of a NAT.
func (list NodeAddresses) FlawOf(ip netip.Addr) Flaw {
	if a, isFound := list.find(ip); isFound {
		return a.Flaw
	}
	if ip.IsLinkLocalUnicast() {
		return LinkLocal
	}
	return NoFlaw
}

func (list NodeAddresses) find(ip netip.Addr) (NodeAddress, bool) {
	i := slices.IndexFunc(list, func(a NodeAddress) bool { return a.IP == ip.WithZone("").Unmap() })
	if i < 0 {
		return NodeAddress{}, false
	}
	return list[i], true
}

// Detect returns the address for a node: the result of onRoute, or else the best address of any interface.
func (list NodeAddresses) Detect(server string) (NodeAddress, bool) {
	if a, isFound := list.onRoute(server); isFound {
		return a, true
	}

	isUsable := func(a NodeAddress) bool { return a.IP.IsGlobalUnicast() && a.Flaw <= Leased }
	if a, isFound := list.best(func(a NodeAddress) bool { return isUsable(a) && !a.isOnTunnel }); isFound {
		return a, true
	}
	return list.best(isUsable)
}

// onRoute returns an address on the route to a server (HOST:PORT, or empty), or else on the default route.
// No packet is sent.
func (list NodeAddresses) onRoute(server string) (NodeAddress, bool) {
	if a, isFound := list.towards(server); isFound {
		return a, true
	}

	// These addresses are reserved for documentation, so the default route leads to them. If that is the route of a
	// VPN, it leads to a provider, and not to the other machines.
	for _, anywhere := range []string{"192.0.2.1:9", "[2001:db8::1]:9"} {
		if a, isFound := list.towards(anywhere); isFound && !a.isOnTunnel {
			return a, true
		}
	}
	return NodeAddress{}, false
}

// towards returns the source address of the route to a destination. If that address won't last, the result is
// another one of its link and family, because the kernel prefers temporary addresses as sources.
func (list NodeAddresses) towards(destination string) (NodeAddress, bool) {
	conn, err := net.Dial("udp", destination)
	if err != nil {
		return NodeAddress{}, false
	}
	conn.Close()
	source, isFound := list.find(conn.LocalAddr().(*net.UDPAddr).AddrPort().Addr())
	if !isFound {
		return NodeAddress{}, false
	}

	if source.lasts() {
		return source, true
	}

	isInSubnet := func(a NodeAddress) bool { return a.lasts() && a.Link == source.Link && source.subnet.Contains(a.IP) }
	if a, isFound := list.best(isInSubnet); isFound {
		return a, true
	}
	return list.OnLink(source.Link, source.IP.Is6())
}

// OnLink returns the best lasting address of one family on the interface with a name.
func (list NodeAddresses) OnLink(link string, isIPv6 bool) (NodeAddress, bool) {
	return list.best(func(a NodeAddress) bool { return a.lasts() && a.Link == link && a.IP.Is6() == isIPv6 })
}

// lasts reports whether an address suits a node, if a route has led to its interface. That route shows that a bridge
// is not local after all, as in a container whose uplink is a veth.
func (a NodeAddress) lasts() bool { return a.Flaw <= Leased || a.Flaw == OnLocalBridge }

// best returns the first of the accepted addresses with the least flaw.
func (list NodeAddresses) best(accept func(NodeAddress) bool) (best NodeAddress, isFound bool) {
	for _, a := range list {
		if !accept(a) {
			continue
		}
		if !isFound || a.Flaw < best.Flaw {
			best = a
			isFound = true
		}
	}
	return best, isFound
}
