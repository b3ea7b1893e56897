package kernel

import (
	"fmt"
	"net"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/links"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/ruleset"
)

// entrance is an address of the host on an interface at which clients from outside arrive.
type entrance struct {
	name    string
	index   int
	address netip.Prefix
	// hasDefaultRoute is set if the interface leads to the internet in the family of the address.
	hasDefaultRoute bool
}

// listEntrances leaves out the loopback interface, and those of guests and containers.
func listEntrances() (list []entrance, err error) {
	all, err := links.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, fmt.Errorf("list the addresses: %w", err)
	}

	for _, a := range all {
		if !a.IP.IsGlobalUnicast() {
			continue
		}
		link, err := netlink.LinkByIndex(a.LinkIndex)
		if err != nil { // the interface is gone
			continue
		}
		name := link.Attrs().Name
		if name == "lo" || strings.HasPrefix(name, links.Prefix) || dockerBridge.MatchString(name) {
			continue
		}

		bits, _ := a.Mask.Size()
		address := netip.PrefixFrom(addressOf(a.IP), bits)
		list = append(list, entrance{name, a.LinkIndex, address, a.LinkIndex == defaultInterface(familyOf(address.Addr()))})
	}
	return list, nil
}

// defaultInterface returns the index of the interface that leads to the internet, or 0.
func defaultInterface(f *family) int {
	anywhere := map[*family]string{ip: "203.0.113.254", ip6: "2001:db8:ffff::fe"}
	found, err := netlink.RouteGet(net.ParseIP(anywhere[f]))
	if err != nil || len(found) == 0 {
		return 0
	}
	return found[0].LinkIndex
}

// mainEntrances returns those with a default route, or all if none has one.
func mainEntrances(all []entrance) []entrance {
	main := slices.DeleteFunc(slices.Clone(all), func(e entrance) bool { return !e.hasDefaultRoute })
	if len(main) == 0 {
		return all
	}
	return main
}

// offers reports whether a port that is published at an address is offered here, or would be with a floating address.
func (e entrance) offers(listen netip.Addr, plan *netplan.Plan) bool {
	switch {
	case listen.IsUnspecified():
		return listen.Is4() == e.address.Addr().Is4()
	case plan.Floating.Has(listen):
		return e.address.Contains(listen)
	}
	return listen == e.address.Addr()
}

// packetToGuest returns a packet that arrives here for any published port.
func (e entrance) packetToGuest() ruleset.Packet {
	return ruleset.Packet{
		Hook:         unix.NF_INET_FORWARD,
		IPv6:         e.address.Addr().Is6(),
		In:           e.name,
		InIndex:      e.index,
		Out:          links.Prefix + "*",
		IsTranslated: true,
	}
}

// packetTo returns a packet that arrives here for one port of a range.
func (e entrance) packetTo(forward netplan.Forward, port uint16) ruleset.Packet {
	p := e.packetToGuest()
	p.Protocol = byte(forward.Protocol)
	p.To = forward.Target(port)
	p.Asked = netip.AddrPortFrom(forward.Listen, port)
	if forward.Listen.IsUnspecified() {
		p.Asked = netip.AddrPortFrom(netip.Addr{}, port)
	}
	return p
}

// FindOpenForwarding returns an input chain that closes the host's own ports to strangers, if the forward chains admit
// them to each published port. Otherwise the result is nil. The caller needs CAP_NET_ADMIN.
func FindOpenForwarding() (*ruleset.Chain, error) {
	rules, err := ruleset.Read(table.Name)
	if err != nil {
		return nil, err
	}
	entrances, err := listEntrances()
	if err != nil {
		return nil, err
	}

	for _, e := range mainEntrances(entrances) {
		p := e.packetToGuest()
		p.Protocol = unix.IPPROTO_TCP
		p.FromStranger = true
		p.Asked = netip.AddrPortFrom(e.address.Addr(), unusedPort)
		p.To = netip.AddrPortFrom(anyGuest[familyOf(e.address.Addr())], unusedPort)
		_, obstacles := rules.Predict(p)

		// The router lifts the policy of Docker, but it may not run yet.
		isOfOwner := func(o ruleset.Obstacle) bool { return o.ByRule || !o.Chain.HasPolicyOfDocker() }
		if slices.ContainsFunc(obstacles, isOfOwner) {
			continue
		}

		p.Hook = unix.NF_INET_LOCAL_IN
		p.To = p.Asked
		p.IsTranslated = false
		if fate, obstacles := rules.Predict(p); fate == ruleset.Dropped {
			return obstacles[0].Chain, nil
		}
	}
	return nil, nil
}

// FindChainsAgainstGuests returns the chains whose own rules drop the connections of guests before any exception of
// Blixard. The caller needs CAP_NET_ADMIN.
func FindChainsAgainstGuests() (chains []*ruleset.Chain, err error) {
	rules, err := ruleset.Read(table.Name)
	if err != nil {
		return nil, err
	}

	for _, f := range families {
		for _, hook := range []uint32{unix.NF_INET_LOCAL_IN, unix.NF_INET_FORWARD} {
			_, obstacles := rules.Predict(ruleset.Packet{
				Hook:     hook,
				IPv6:     f == ip6,
				Protocol: unix.IPPROTO_UDP,
				In:       tunnelName,
				Out:      links.Prefix + "*",
				To:       netip.AddrPortFrom(netip.Addr{}, unusedPort),
			})
			for _, o := range obstacles {
				if o.AlwaysByRule && !slices.Contains(chains, o.Chain) {
					chains = append(chains, o.Chain)
				}
			}
		}
	}
	return chains, nil
}

// unusedPort is not assigned by IANA, so the default of a firewall applies to it.
const unusedPort = 4

// anyGuest has addresses like those of guests.
var anyGuest = map[*family]netip.Addr{ip: netip.MustParseAddr("10.210.0.2"), ip6: netip.MustParseAddr("fd00::2")}
