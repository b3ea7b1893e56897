// Package gateway tells the guests of routed networks their addresses.
//
// A guest is alone on its link, and its host is the only neighbour:
//
//	ARP                   every other IPv4 address is at [MAC]
//	DHCP                  the IPv4 address, router, MTU, name server, search domain and host name
//	router solicitation   the router fe80::1, and a hint to use DHCPv6
//	DHCPv6                the IPv6 address
//
// The cluster has chosen the addresses, so no leases are stored. An answer depends only on the
// question and on the [Guest], and is the same on all hosts. A guest that moves notices no change.
package gateway

import (
	"bytes"
	"net"
	"net/netip"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// MAC is the hardware address of every host, as its guests see it.
var MAC = net.HardwareAddr{0x02, 0x62, 0x78, 0x00, 0x00, 0x01}

// leaseTime is long, because an address never changes while its guest runs.
const leaseTime = 30 * 24 * time.Hour

// Guest is one interface of a guest.
type Guest struct {
	MAC net.HardwareAddr
	// Name is the VM's name, and Network the name of the interface's network.
	Name, Network string
	// IPv4 and IPv6 are the guest's addresses, with the prefix lengths of the network.
	IPv4, IPv6 netip.Prefix
	// Gateway is the IPv4 address of the router and the name server.
	Gateway netip.Addr
	// Default is set for the interface that has the guest's default routes.
	Default bool
	// Last is set for the guest's last interface on a routed network.
	Last bool
}

// GuestOf returns an interface of a host's plan, which is on the network n.
func GuestOf(g netplan.Guest, n netplan.Network) Guest {
	mac, _ := net.ParseMAC(g.MAC) // without one, no frame is answered
	return Guest{
		MAC:     mac,
		Name:    g.Name,
		Network: n.Name,
		IPv4:    netip.PrefixFrom(g.Address, n.Prefix.Bits()),
		IPv6:    netip.PrefixFrom(g.Address6, n.Prefix6.Bits()),
		Gateway: n.Gateway,
		Default: g.First,
		Last:    g.Last,
	}
}

// routesPublicSources reports whether the interface gets a route to the public sources of hosts. A guest may have a
// default route of its own, such as into QEMU's user-mode network. Its replies to public clients must still take the
// same way as those to the tunnel addresses.
func (g Guest) routesPublicSources() bool { return g.Network == netplan.DefaultNetwork }

// Answer returns the Ethernet frames that answer a frame of the guest. The result is empty for a frame
// that is not a question to the gateway, is malformed, or has another source than the guest's MAC.
func (g Guest) Answer(frame []byte) [][]byte {
	defer func() { _ = recover() }() // a bug in a parser must not let one guest end the network of its host
	return g.answer(frame)
}

func (g Guest) answer(frame []byte) [][]byte {
	if len(frame) < header.EthernetMinimumSize || len(frame) > maxFrame {
		return nil
	}
	ethernet := header.Ethernet(frame)
	if !bytes.Equal([]byte(ethernet.SourceAddress()), g.MAC) {
		return nil
	}

	packet := frame[header.EthernetMinimumSize:]
	switch ethernet.Type() {
	case header.ARPProtocolNumber:
		return g.answerARP(packet)
	case header.IPv4ProtocolNumber:
		return g.answerIPv4(packet)
	case header.IPv6ProtocolNumber:
		return g.answerIPv6(packet)
	}
	return nil
}

func (g Guest) answerIPv4(ip header.IPv4) [][]byte {
	if !ip.IsValid(len(ip)) {
		return nil
	}
	hasUDPHeader := ip.FragmentOffset() == 0 && ip.TransportProtocol() == header.UDPProtocolNumber
	if !hasUDPHeader || !g.isForGateway(ip) {
		return nil
	}
	return g.answerDHCPv4(udpPayload(ip.Payload(), dhcpv4ServerPort))
}

func (g Guest) answerIPv6(ip header.IPv6) [][]byte {
	if !ip.IsValid(len(ip)) {
		return nil
	}
	switch {
	case ip.NextHeader() == uint8(header.ICMPv6ProtocolNumber):
		return g.answerNDP(ip)
	case ip.NextHeader() == uint8(header.UDPProtocolNumber) && header.IsV6MulticastAddress(ip.DestinationAddress()):
		return g.answerDHCPv6(ip.SourceAddress(), udpPayload(ip.Payload(), dhcpv6ServerPort))
	}
	return nil
}

// isForGateway reports whether a packet is a broadcast, or has the gateway as its destination.
func (g Guest) isForGateway(ip header.IPv4) bool {
	return ip.DestinationAddress() == header.IPv4Broadcast || ip.DestinationAddress() == g.Gateway
}

// answerARP answers for every address except the guest's own, which guests probe for conflicts.
func (g Guest) answerARP(request header.ARP) [][]byte {
	if !request.IsValid() || request.Op() != header.ARPRequest {
		return nil
	}
	if bytes.Equal(request.ProtocolAddressTarget(), g.IPv4.Addr().AsSlice()) {
		return nil
	}
	// A request without a sender is also a probe (RFC 5227). Any other sender is accepted, because a guest may ask
	// from the address of another of its interfaces.
	if net.IP(request.ProtocolAddressSender()).IsUnspecified() {
		return nil
	}

	reply := make(header.ARP, header.ARPSize)
	reply.SetIPv4OverEthernet()
	reply.SetOp(header.ARPReply)
	copy(reply.HardwareAddressSender(), MAC)
	copy(reply.ProtocolAddressSender(), request.ProtocolAddressTarget())
	copy(reply.HardwareAddressTarget(), g.MAC)
	copy(reply.ProtocolAddressTarget(), request.ProtocolAddressSender())
	return [][]byte{ethernetFrame(g.MAC, header.ARPProtocolNumber, reply)}
}
