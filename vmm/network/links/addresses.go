package links

import (
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
)

// dockerNetwork matches the bridges that come and go with the projects of Docker. No other host reaches their addresses.
var dockerNetwork = regexp.MustCompile(`^br-[0-9a-f]{12}$`)

// Addresses returns the machine's addresses with their prefix lengths, IPv4 first. Loopback, link-local and floating
// addresses are left out, and so are those of Blixard's own interfaces and of dockerNetwork.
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
		if strings.HasPrefix(link.Attrs().Name, Prefix) || isMarked(link) || dockerNetwork.MatchString(link.Attrs().Name) {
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

// tailnet has a route for each peer of Tailscale. They are listed as one, because they are many, and come and go.
var tailnet = netip.MustParsePrefix("100.64.0.0/10")

// Routes returns the destinations of the machine's routes, and their IPv4 gateways as /32, sorted as strings. All tables count,
// because VPNs have their own. Default routes, link-local and multicast ranges, and Blixard's interfaces are left out.
func Routes() (list []string, err error) {
	all, err := Dump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_ALL, &netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return nil, err
	}

	isForeign := map[int]bool{0: true} // by index; a route with several hops has none
	links, linksErr := Dump(netlink.LinkList)
	for _, link := range links {
		isForeign[link.Attrs().Index] = !isMarked(link) && !strings.HasPrefix(link.Attrs().Name, Prefix)
	}

	for _, route := range all {
		destination, err := netip.ParsePrefix(route.Dst.String())
		if err != nil || !isForeign[route.LinkIndex] || route.Table == unix.RT_TABLE_LOCAL {
			continue
		}
		if gateway, _ := netip.AddrFromSlice(route.Gw.To4()); gateway.IsGlobalUnicast() {
			list = append(list, gateway.String()+"/32")
		}

		if destination.IsSingleIP() && tailnet.Contains(destination.Addr()) {
			destination = tailnet
		}
		isDefault := destination.Bits() <= 1 // VPNs cover the default route with two halves
		if !isDefault && destination.Addr().IsGlobalUnicast() {
			list = append(list, destination.String())
		}
	}

	slices.Sort(list)
	return slices.Compact(list), linksErr
}

// SSHClients returns the IPv4 addresses that have a connection to port 22 of this machine, except those of guests. The list is
// empty if the kernel can't list its sockets.
func SSHClients() (list []netip.Addr) {
	const sshPort = 22
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} { // a socket for IPv6 also accepts IPv4
		sockets, _ := netlink.SocketDiagTCP(family)
		for _, socket := range sockets {
			client, isIPv4 := netip.AddrFromSlice(socket.ID.Destination.To4())
			isSession := socket.ID.SourcePort == sshPort && socket.State == netlink.TCP_ESTABLISHED
			if isSession && isIPv4 && !isRoutedInside(client) {
				list = append(list, client)
			}
		}
	}
	return list
}

func isRoutedInside(a netip.Addr) bool {
	routes, err := netlink.RouteGet(a.AsSlice())
	if err != nil || len(routes) == 0 {
		return false
	}
	link, err := netlink.LinkByIndex(routes[0].LinkIndex)
	return err == nil && strings.HasPrefix(link.Attrs().Name, Prefix)
}
