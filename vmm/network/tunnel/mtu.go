package tunnel

import (
	"net/netip"

	"github.com/vishvananda/netlink"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// minMTU is the least that IPv6 requires. On a route with less, WireGuard's packets are fragmented.
const minMTU = 1280

// Padding is the multiple to which WireGuard pads a packet, up to the MTU of its interface.
const Padding = 16

// searchRounds is how often a size must be lost, while small probes arrive, until it counts as too large.
const searchRounds = 5

// mtuSearch finds the largest packet that reaches one peer, without relying on ICMP errors (RFC 8899). Sizes are in
// bytes, inside the tunnel. ceiling is the largest that the host's routes allow.
type mtuSearch struct {
	// limit is the result: the largest probe that arrives, which may be smallProbe. 0: the ceiling arrives.
	limit int
	// rounds counts the answered rounds without the ceiling since the last result, and largest is their best probe.
	rounds, largest int
}

// record adds the largest probe that has arrived in one round.
func (s *mtuSearch) record(arrived, ceiling int) {
	if arrived >= ceiling {
		*s = mtuSearch{}
		return
	}

	// One arrival proves a size, but a loss may be chance.
	s.rounds++
	s.largest = max(s.largest, arrived)
	isConfirmed := s.limit != 0 && s.largest >= s.limit
	if isConfirmed || s.rounds == searchRounds {
		*s = mtuSearch{limit: s.largest}
	}
}

// sizes returns the probes of the next round. They ascend, because wireguard-go would join a packet with a smaller next one.
func (s *mtuSearch) sizes(ceiling int) []int {
	sizes := []int{smallProbe}
	if s.limit != 0 || s.rounds > 0 {
		for size := minMTU; size < ceiling; size += Padding {
			sizes = append(sizes, size)
		}
	}
	return append(sizes, ceiling)
}

// RouteMTU returns the largest packet that reaches each peer without fragments, as far as the host's routes show.
func RouteMTU(plan *netplan.Plan) int {
	mtu := boot.RoutedMTU
	linkMTUs := map[int]int{} // by index, so that each link is looked up once
	for peer := range plan.Peers.All() {
		if !peer.Endpoint.IsValid() {
			continue
		}
		address := peer.Endpoint.Addr()
		if outer, known := outerMTU(address, linkMTUs); known {
			mtu = min(mtu, outer-overhead(address))
		}
	}
	return max(mtu, minMTU)
}

// outerMTU returns the MTU of the route to an address, or else that of the route's link. linkMTUs is a cache.
func outerMTU(to netip.Addr, linkMTUs map[int]int) (mtu int, known bool) {
	found, err := netlink.RouteGet(to.AsSlice())
	if err != nil || len(found) == 0 {
		return 0, false
	}
	route := found[0]

	if linkMTUs[route.LinkIndex] == 0 {
		link, err := netlink.LinkByIndex(route.LinkIndex)
		if err != nil {
			return 0, false
		}
		linkMTUs[route.LinkIndex] = link.Attrs().MTU
	}

	if route.MTU != 0 {
		return route.MTU, true
	}
	return linkMTUs[route.LinkIndex], true
}

// overhead returns the bytes that the tunnel adds to a packet for a peer at an address.
func overhead(peer netip.Addr) int {
	const (
		ipv4Header      = 20
		ipv6Header      = 40
		udpHeader       = 8
		wireGuardHeader = 32
	)
	if peer.Is6() {
		return ipv6Header + udpHeader + wireGuardHeader
	}
	return ipv4Header + udpHeader + wireGuardHeader
}
