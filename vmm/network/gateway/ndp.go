package gateway

import (
	"encoding/binary"
	"math"
	"net"
	"net/netip"
	"slices"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// The options of neighbour discovery: RFC 4861, section 4.6, and RFC 4191, section 2.3.
const (
	optionSourceMAC = 1
	optionTargetMAC = 2
	optionMTU       = 5
	optionRoute     = 24
)

// allNodesMAC is the hardware address of ff02::1.
var allNodesMAC = net.HardwareAddr{0x33, 0x33, 0, 0, 0, 1}

// answerNDP answers router solicitations, and neighbour solicitations for the router. No prefix is
// on-link, so a guest has no other neighbour.
func (g Guest) answerNDP(ip header.IPv6) [][]byte {
	icmp := header.ICMPv6(ip.Payload())
	if len(icmp) < header.ICMPv6MinimumSize || ip.HopLimit() != header.NDPHopLimit {
		return nil
	}
	if icmp.Type() == header.ICMPv6RouterSolicit {
		return [][]byte{g.routerAdvertisement()}
	}

	if icmp.Type() != header.ICMPv6NeighborSolicit || len(icmp) < header.ICMPv6NeighborSolicitMinimumSize {
		return nil
	}
	if header.NDPNeighborSolicit(icmp.MessageBody()).TargetAddress() != boot.Router {
		return nil
	}
	if ip.SourceAddress().IsUnspecified() { // duplicate address detection
		return nil
	}

	const routerSolicitedOverride = 0xe0 // the flags of RFC 4861, section 4.4
	body := slices.Concat([]byte{routerSolicitedOverride, 0, 0, 0}, boot.Router.AsSlice(), ndpOption(optionTargetMAC, MAC))
	return [][]byte{g.Frame(ndpPacket(ip.SourceAddress(), header.ICMPv6NeighborAdvert, body))}
}

// routerAdvertisement returns the frame of RFC 4861, section 4.2. The router's lifetime is the longest
// that RFC 8319 allows, 18 hours.
func (g Guest) routerAdvertisement() []byte {
	const managed = 0x80 // the address comes from DHCPv6
	var lifetime uint16
	if g.Default {
		lifetime = math.MaxUint16
	}

	const hopLimitUnspecified = 0
	body := binary.BigEndian.AppendUint16([]byte{hopLimitUnspecified, managed}, lifetime)
	body = append(body, make([]byte, 8)...) // the guest chooses its timers

	mtu := binary.BigEndian.AppendUint32([]byte{0, 0}, boot.RoutedMTU) // after two reserved bytes
	body = slices.Concat(body, ndpOption(optionSourceMAC, MAC), ndpOption(optionMTU, mtu), routeOption(g.IPv6.Masked()))
	if g.routesPublicSources() {
		body = append(body, routeOption(netplan.PublicSources6)...)
	}

	packet := ndpPacket(netip.IPv6LinkLocalAllNodes(), header.ICMPv6RouterAdvert, body)
	return ethernetFrame(allNodesMAC, header.IPv6ProtocolNumber, packet)
}

func routeOption(to netip.Prefix) []byte {
	const noFlags = 0
	route := []byte{byte(to.Bits()), noFlags}
	route = binary.BigEndian.AppendUint32(route, math.MaxUint16) // the lifetime
	return ndpOption(optionRoute, append(route, to.Addr().AsSlice()...))
}

// ndpOption returns an option. The size, including two bytes before value, must be a multiple of 8.
func ndpOption(kind byte, value []byte) []byte {
	return append([]byte{kind, byte((len(value) + 2) / 8)}, value...)
}

func ndpPacket(to netip.Addr, kind header.ICMPv6Type, body []byte) []byte {
	return ICMPPacket(boot.Router, to, byte(kind), body)
}
