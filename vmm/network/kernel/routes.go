package kernel

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/network/links"
)

// routeTable is the number of Blixard's routing table. rulePriority is that of the rule which looks it up, unless another
// program has an earlier rule.
const (
	routeTable   = 7946
	rulePriority = 4946
)

// routes has the way to each destination.
type routes map[netip.Prefix]nextHop

type nextHop struct {
	link int // the index of an interface
	mtu  int // 0: that of the interface
}

func routeFamilies() []int {
	if hasIPv6() {
		return []int{netlink.FAMILY_V4, netlink.FAMILY_V6}
	}
	return []int{netlink.FAMILY_V4}
}

// listRoutes returns the routes in Blixard's table.
func listRoutes() (routes, error) {
	list, err := links.Dump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: routeTable}, netlink.RT_FILTER_TABLE)
	})
	found := routes{}
	for _, r := range list {
		if r.Dst != nil {
			found[prefixOf(r.Dst)] = nextHop{link: r.LinkIndex, mtu: r.MTU}
		}
	}
	return found, err
}

// change makes the kernel's routes, which r mirrors, equal to wanted. The host sends to IPv4 destinations from source.
func (r routes) change(wanted routes, source netip.Addr) error {
	var errs []error
	for destination, hop := range wanted {
		if r[destination] == hop {
			continue
		}
		if destination.Addr().Is6() && !hasIPv6() {
			continue
		}

		if err := replaceRoute(destination, hop, source); err != nil {
			errs = append(errs, fmt.Errorf("add the route to %v: %w", destination, err))
			continue
		}
		r[destination] = hop
	}

	for destination := range r {
		if _, keep := wanted[destination]; keep {
			continue
		}
		delete(r, destination)
		err := netlink.RouteDel(&netlink.Route{Table: routeTable, Dst: ipNet(destination), Scope: netlink.SCOPE_NOWHERE})
		if err != nil && !errors.Is(err, unix.ESRCH) { // a route ends with its interface
			errs = append(errs, fmt.Errorf("delete the route to %v: %w", destination, err))
		}
	}
	return errors.Join(errs...)
}

func replaceRoute(destination netip.Prefix, hop nextHop, source netip.Addr) error {
	route := &netlink.Route{
		Table:     routeTable,
		Dst:       ipNet(destination),
		LinkIndex: hop.link,
		MTU:       hop.mtu,
		MTULock:   hop.mtu != 0 && destination.Addr().Is6(), // otherwise it does not apply to forwarded packets
		Protocol:  unix.RTPROT_KERNEL,                       // see routingRule.at
	}
	if destination.Addr().Is4() {
		route.Src = source.AsSlice()
		route.Scope = netlink.SCOPE_LINK
	}
	return netlink.RouteReplace(route)
}

// The arguments of setRules.
const (
	rulesPresent = true
	rulesAbsent  = false
)

// setRules adds or deletes the rules that look up Blixard's table.
func setRules(wanted bool) error {
	rule := routingRule{table: routeTable}
	for _, family := range routeFamilies() {
		if err := rule.set(family, wanted); err != nil {
			return fmt.Errorf("change the rule for the routing table %d: %w", routeTable, err)
		}
	}
	return nil
}

// routingRule looks up a table for the packets with a mark, or for all if that is 0.
type routingRule struct {
	table int
	lead  int // how far the rule comes before that of routeTable
	mark  uint32
}

func (own routingRule) set(family int, wanted bool) error {
	all, err := links.Dump(func() ([]netlink.Rule, error) { return netlink.RuleList(family) })
	if err != nil {
		return err
	}

	priority := firstPriority(all) - own.lead
	isCurrent := func(r netlink.Rule) bool { return wanted && r.Table == own.table && r.Priority == priority }
	if wanted && !slices.ContainsFunc(all, isCurrent) {
		if err := netlink.RuleAdd(own.at(family, priority)); err != nil {
			return err
		}
	}

	var errs []error
	for _, r := range all {
		if r.Table == own.table && !isCurrent(r) {
			errs = append(errs, netlink.RuleDel(own.at(family, r.Priority)))
		}
	}
	return errors.Join(errs...)
}

// firstPriority returns a priority before the rules of other programs, whose tables could take the packets for guests.
// No fixed one suffices, because wg-quick puts its rules before all that exist.
func firstPriority(all []netlink.Rule) int {
	lowest := relayRule.lead + 1
	priority := rulePriority
	for _, r := range all {
		switch r.Table {
		case routeTable, relayRule.table:
		case unix.RT_TABLE_LOCAL: // has the tunnel addresses, and must stay ahead
			priority = rulePriority
			lowest = max(r.Priority, 0) + relayRule.lead + 1
		default:
			priority = min(priority, r.Priority-1)
		}
	}
	return max(priority, lowest)
}

func (own routingRule) at(family, priority int) *netlink.Rule {
	rule := netlink.NewRule()
	rule.Family = family
	rule.Table = own.table
	rule.Priority = priority
	rule.Mark = own.mark
	// systemd-networkd deletes the rules and routes of other programs, but not those of the kernel.
	rule.Protocol = unix.RTPROT_KERNEL
	return rule
}

func ipNet(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

func prefixOf(n *net.IPNet) netip.Prefix {
	bits, _ := n.Mask.Size()
	return netip.PrefixFrom(addressOf(n.IP), bits)
}

func addressOf(ip net.IP) netip.Addr {
	a, _ := netip.AddrFromSlice(ip)
	return a.Unmap()
}
