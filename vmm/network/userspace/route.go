package userspace

import (
	"bytes"
	"encoding/binary"
	"net/netip"
	"slices"

	"gvisor.dev/gvisor/pkg/tcpip"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/network/netplan"
)

// packet is an IPv4 or IPv6 packet with a valid header.
type packet struct {
	data     []byte
	from, to netip.Addr
	protocol tcpip.TransportProtocolNumber
	payload  []byte
	// laterFragment is set if the payload does not begin with the header of the protocol.
	laterFragment bool
	firstFragment bool
}

// parsePacket returns the packet in data, without a copy. A packet whose destination can't be routed is not valid.
func parsePacket(data []byte) (p packet, valid bool) {
	var ip header.Network
	switch version := header.IPVersion(data); {
	case version == header.IPv4Version && header.IPv4(data).IsValid(len(data)):
		ip = header.IPv4(data)
	case version == header.IPv6Version && header.IPv6(data).IsValid(len(data)):
		ip = header.IPv6(data)
	default:
		return p, false
	}

	p = packet{
		data:     data,
		from:     ip.SourceAddress(),
		to:       ip.DestinationAddress(),
		protocol: ip.TransportProtocol(),
		payload:  ip.Payload(),
	}
	p.readFragmentHeader()

	// A socket would treat ::ffff:127.0.0.1 as IPv4.
	isRoutable := p.to.IsGlobalUnicast() && !p.to.Is4In6()
	// A connection to a metadata address gets a reset, so that cloud-init does not wait.
	mayBeMetadata := p.to.Is4() && p.to.IsLinkLocalUnicast()
	return p, isRoutable || mayBeMetadata
}

// readFragmentHeader sets the fields for fragments. In IPv6, the protocol and the payload follow that header.
func (p *packet) readFragmentHeader() {
	if p.to.Is4() {
		ip := header.IPv4(p.data)
		p.laterFragment = ip.FragmentOffset() != 0
		p.firstFragment = ip.More() && !p.laterFragment
		return
	}

	fragment := header.IPv6Fragment(p.payload)
	if p.protocol == header.IPv6FragmentHeader && fragment.IsValid() {
		p.protocol = fragment.TransportProtocol()
		p.payload = fragment.Payload()
		p.laterFragment = fragment.FragmentOffset() != 0
		p.firstFragment = !p.laterFragment
	}
}

// routeFromGuest handles a frame of a guest. A guest may send from the address of any of its interfaces, because it
// answers by its default route.
func (b *Backend) routeFromGuest(l *link, frame []byte) {
	view := b.local.Load()
	guest := view.byLink[l]
	if guest == nil || len(frame) < header.EthernetMinimumSize {
		return
	}
	sourceMAC := []byte(header.Ethernet(frame).SourceAddress())
	if !bytes.Equal(sourceMAC, guest.MAC) {
		return
	}

	// The gateway answers ARP, DHCP and neighbour discovery.
	if replies := guest.Answer(frame); len(replies) > 0 {
		for _, reply := range replies {
			l.send(reply)
		}
		return
	}

	p, valid := parsePacket(frame[header.EthernetMinimumSize:])
	if !valid {
		return
	}
	source := view.guests[p.from]
	if source == nil || source.sender != guest.sender { // the address is forged
		return
	}
	b.routePacket(view, guest, source, p)
}

// routePacket passes on a packet of a guest. sender is the interface that has sent it, and source is the interface of
// the same VM that has its source address.
func (b *Backend) routePacket(view *localView, sender, source *attachedGuest, p packet) {
	if b.exceedsTunnel(p) && b.mayEnterTunnel(view, p) {
		sender.link.send(sender.Frame(b.tooBig(p)))
		return
	}

	network := b.networkOf(p.to)
	if network == source.Network {
		b.translations.bypass(p)
		b.deliver(view, p)
		return
	}
	if network != "" { // the VMs of other networks are closed to the guest, except for the ingress
		if b.isProxied(p) {
			b.deliver(view, p)
		}
		return
	}

	if handled := b.routeToService(view, source, p); handled {
		return
	}

	switch {
	case view.peers[p.to]: // another host gets only the replies of published ports
		if source.publishes(p, sourcePort) {
			b.sendToPeer(p)
		}
	case !p.isEchoRequest():
		b.stack.inject(p.data)
	case p.to == source.Gateway:
		sender.link.send(sender.Frame(p.echoReply()))
	default:
		b.forwardPing(source, p)
	}
}

// routeFromTunnel handles a packet of another host. WireGuard has verified that the table has the source on that host.
func (b *Backend) routeFromTunnel(data []byte) {
	view := b.local.Load()
	p, valid := parsePacket(data)
	if !valid {
		return
	}

	if view.isSelf(p.to) {
		switch {
		case p.isEchoReply():
			b.prober.Receive(p.from, p.payload)
		case p.isEchoRequest() && view.peers[p.from]:
			b.tun.send(p.echoReply())
		default:
			b.stack.inject(data)
		}
		return
	}

	guest := view.guests[p.to]
	if guest == nil {
		return
	}
	toPublishedPort := view.peers[p.from] && guest.publishes(p, destinationPort)
	if toPublishedPort || b.networkOf(p.from) == guest.Network || b.isProxied(p) {
		b.deliver(view, p)
	}
}

// routeFromStack handles a packet of the stack.
func (b *Backend) routeFromStack(data []byte) {
	view := b.local.Load()
	p, valid := parsePacket(data)
	if !valid {
		return
	}

	if b.exceedsTunnel(p) && b.mayEnterTunnel(view, p) { // of a connection that is older than the MTU
		b.stack.inject(b.tooBig(p))
		return
	}
	b.deliver(view, p)
}

// routeFromRelay handles a packet that the IPv4Relay sends in place of a guest.
func (b *Backend) routeFromRelay(data []byte) {
	view := b.local.Load()
	p, valid := parsePacket(data)
	if guest := view.guests[p.from]; valid && guest != nil {
		b.routePacket(view, guest, guest, p)
	}
}

// deliver passes a packet to the guest or the host that has its destination. The tunnel drops all other packets.
func (b *Backend) deliver(view *localView, p packet) {
	if g := view.guests[p.to]; g != nil {
		b.translations.toClient(&p)
		if !b.ipv4Relay.take(p) {
			g.link.send(g.Frame(p.data))
		}
	} else {
		b.sendToPeer(p)
	}
}

// The offsets of the ports in the headers of TCP and UDP.
const (
	sourcePort      = 0
	destinationPort = 2
)

// publishes reports whether a packet between the guest and another host may belong to a published port. The guest's
// port is at an offset of the payload. ICMP errors and later fragments have no port, and begin no connection.
func (g *attachedGuest) publishes(p packet, offset int) bool {
	if p.laterFragment || p.isICMPError() {
		return len(g.published) > 0
	}
	if len(p.payload) < offset+2 {
		return false
	}
	port := binary.BigEndian.Uint16(p.payload[offset:])
	protocol := netplan.Protocol(p.protocol)
	return slices.ContainsFunc(g.published, func(r netplan.Ports) bool { return r.Contains(protocol, port) })
}

// networkOf returns the network in which a VM has an address, or "".
func (b *Backend) networkOf(address netip.Addr) (network string) {
	b.env.View(func(t *netplan.Table) {
		m, _ := t.NICAt(address)
		network = m.Interface.GetNetwork()
	})
	return network
}

func (v *localView) isSelf(a netip.Addr) bool { return slices.Contains(v.self.Sources(), a) }
