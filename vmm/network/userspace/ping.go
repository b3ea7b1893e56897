package userspace

import (
	"bytes"
	"net"
	"net/netip"
	"time"

	"golang.org/x/net/icmp"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/network/gateway"
)

// pingTimeout is how long a guest's echo request waits for its reply.
const pingTimeout = 5 * time.Second

func (p packet) isEchoRequest() bool { return p.isICMP(header.ICMPv4Echo, header.ICMPv6EchoRequest) }

func (p packet) isEchoReply() bool { return p.isICMP(header.ICMPv4EchoReply, header.ICMPv6EchoReply) }

func (p packet) isICMPError() bool {
	return p.isICMP(header.ICMPv4DstUnreachable, header.ICMPv6DstUnreachable) ||
		p.isICMP(header.ICMPv4TimeExceeded, header.ICMPv6PacketTooBig)
}

func (p packet) isICMP(v4 header.ICMPv4Type, v6 header.ICMPv6Type) bool {
	if p.laterFragment || len(p.payload) < header.ICMPv4MinimumSize {
		return false
	}
	switch p.protocol {
	case header.ICMPv4ProtocolNumber:
		return p.payload[0] == byte(v4)
	case header.ICMPv6ProtocolNumber:
		return p.payload[0] == byte(v6)
	}
	return false
}

// forwardPing repeats an echo request with a socket of the host. The host must allow such sockets: see
// ping_group_range in icmp(7).
func (b *Backend) forwardPing(g *attachedGuest, p packet) {
	if !b.mayLeave(g.Network, 0, netip.AddrPortFrom(p.to, 0)) {
		return
	}

	request, _ := parsePacket(bytes.Clone(p.data)) // the link reuses its buffer
	g.link.flows.start(func() {
		if ping(request) {
			g.link.send(g.Frame(request.echoReply()))
		}
	})
}

// ping sends an echo request from the host, and reports whether a reply has arrived within pingTimeout.
func ping(request packet) bool {
	network := "udp6"
	if request.to.Is4() {
		network = "udp4"
	}
	socket, err := icmp.ListenPacket(network, "")
	if err != nil {
		return false
	}
	defer socket.Close()

	_ = socket.SetDeadline(time.Now().Add(pingTimeout)) // fails only after Close
	if _, err := socket.WriteTo(request.payload, &net.UDPAddr{IP: request.to.AsSlice()}); err != nil {
		return false
	}
	_, _, err = socket.ReadFrom(make([]byte, len(request.payload)))
	return err == nil
}

// echoReply returns the answer to an echo request.
func (p packet) echoReply() []byte {
	kind := byte(header.ICMPv6EchoReply)
	if p.to.Is4() {
		kind = byte(header.ICMPv4EchoReply)
	}
	body := p.payload[4:] // after the type, the code and the checksum
	return gateway.ICMPPacket(p.to, p.from, kind, body)
}
