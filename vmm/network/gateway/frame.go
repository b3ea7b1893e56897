package gateway

import (
	"encoding/binary"
	"net"
	"net/netip"
	"slices"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/checksum"
	"gvisor.dev/gvisor/pkg/tcpip/header"
)

// Frame returns the Ethernet frame in which the gateway sends an IPv4 or IPv6 packet to the guest.
func (g Guest) Frame(packet []byte) []byte {
	if header.IPVersion(packet) == header.IPv4Version {
		return ethernetFrame(g.MAC, header.IPv4ProtocolNumber, packet)
	}
	return ethernetFrame(g.MAC, header.IPv6ProtocolNumber, packet)
}

func ethernetFrame(to net.HardwareAddr, protocol tcpip.NetworkProtocolNumber, packet []byte) []byte {
	return slices.Concat(to, MAC, binary.BigEndian.AppendUint16(nil, uint16(protocol)), packet)
}

// ipPacket returns a packet of the family of its addresses. The hop limit is the one that neighbour
// discovery requires (RFC 4861, section 6.1.2).
func ipPacket(from, to netip.Addr, protocol tcpip.TransportProtocolNumber, payload []byte) []byte {
	if from.Is4() {
		ip := make(header.IPv4, header.IPv4MinimumSize)
		ip.Encode(&header.IPv4Fields{
			TotalLength: uint16(len(ip) + len(payload)),
			TTL:         header.NDPHopLimit,
			Protocol:    uint8(protocol),
			SrcAddr:     from,
			DstAddr:     to,
		})
		ip.SetChecksum(^ip.CalculateChecksum())
		return append(ip, payload...)
	}

	ip := make(header.IPv6, header.IPv6MinimumSize)
	ip.Encode(&header.IPv6Fields{
		PayloadLength:     uint16(len(payload)),
		TransportProtocol: protocol,
		HopLimit:          header.NDPHopLimit,
		SrcAddr:           from,
		DstAddr:           to,
	})
	return append(ip, payload...)
}

// ICMPPacket returns an IPv4 or IPv6 packet with an ICMP message of a type, and the code 0. body follows the checksum.
func ICMPPacket(from, to netip.Addr, kind byte, body []byte) []byte {
	const checksumOffset = 2
	message := append([]byte{kind, 0, 0, 0}, body...) // the type, the code and the checksum

	protocol := header.ICMPv4ProtocolNumber
	var sum uint16 // only the checksum of ICMPv6 covers the addresses
	if from.Is6() {
		protocol = header.ICMPv6ProtocolNumber
		sum = header.PseudoHeaderChecksum(protocol, from, to, uint16(len(message)))
	}
	checksum.Put(message[checksumOffset:], ^checksum.Checksum(message, sum))
	return ipPacket(from, to, protocol, message)
}

func udpPacket(from, to netip.Addr, fromPort, toPort uint16, payload []byte) []byte {
	udp := header.UDP(append(make([]byte, header.UDPMinimumSize), payload...))
	udp.Encode(&header.UDPFields{SrcPort: fromPort, DstPort: toPort, Length: uint16(len(udp))})

	pseudoHeader := header.PseudoHeaderChecksum(header.UDPProtocolNumber, from, to, uint16(len(udp)))
	sum := checksum.Checksum(udp, pseudoHeader)
	if sum != 0xffff { // its complement 0 would mean that there is no checksum
		sum = ^sum
	}
	udp.SetChecksum(sum)
	return ipPacket(from, to, header.UDPProtocolNumber, udp)
}

// udpPayload returns the payload of a datagram for a port, and otherwise nil. The checksum is ignored,
// because a guest with checksum offloading leaves it to the host.
func udpPayload(udp header.UDP, port uint16) []byte {
	if len(udp) < header.UDPMinimumSize || udp.DestinationPort() != port {
		return nil
	}
	return udp.Payload()
}
