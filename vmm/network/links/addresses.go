package links

import (
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
)

// Addresses returns the machine's addresses with their prefix lengths, IPv4 first. Loopback, link-local and floating
// addresses are left out, and so are those of Blixard's own interfaces.
func Addresses() (list []netip.Prefix, err error) {
	all, err := allAddresses(netlink.FAMILY_ALL)
	if err != nil {
		return nil, err
	}

	for _, a := range all {
		address := addressOf(a)
		if !address.IsGlobalUnicast() || isFloating(a) {
			continue
		}
		link, err := netlink.LinkByIndex(a.LinkIndex)
		if err != nil {
			continue
		}
		if strings.HasPrefix(link.Attrs().Name, Prefix) || isMarked(link) {
			continue
		}
		bits, _ := a.Mask.Size()
		list = append(list, netip.PrefixFrom(address, bits))
	}

	slices.SortFunc(list, netip.Prefix.Compare)
	return slices.Compact(list), nil
}

// Uplinks returns the names of at most limit interfaces that others can attach to, sorted. Those of guests and
// containers are left out, because they come and go.
func Uplinks(limit int) (names []string, err error) {
	all, err := Dump(netlink.LinkList)
	for _, link := range all {
		attrs := link.Attrs()
		ofGuest := slices.Contains([]string{"tuntap", "macvtap", "ifb"}, link.Type())
		ofContainer := link.Type() == "veth" && attrs.MasterIndex != 0
		if ofGuest || ofContainer || attrs.Name == "lo" {
			continue
		}
		names = append(names, attrs.Name)
	}
	slices.Sort(names)
	return names[:min(len(names), limit)], err
}

// Routes returns the destinations in the main routing table, sorted as strings. Default routes, link-local and
// multicast ranges, and the bridges that this package has created are left out.
func Routes() (list []string, err error) {
	all, err := Dump(func() ([]netlink.Route, error) { return netlink.RouteList(nil, netlink.FAMILY_ALL) })
	if err != nil {
		return nil, err
	}

	isOwnBridge := map[int]bool{} // by index
	links, linksErr := Dump(netlink.LinkList)
	for _, link := range links {
		isOwnBridge[link.Attrs().Index] = isMarked(link)
	}

	for _, route := range all {
		destination, err := netip.ParsePrefix(route.Dst.String())
		if err != nil || isOwnBridge[route.LinkIndex] {
			continue
		}
		isDefault := destination.Bits() <= 1 // VPNs cover the default route with two halves
		if !isDefault && destination.Addr().IsGlobalUnicast() {
			list = append(list, destination.String())
		}
	}

	slices.Sort(list)
	return slices.Compact(list), linksErr
}
