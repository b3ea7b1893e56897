package userspace

import (
	"encoding/binary"
	"slices"
	"time"

	"gvisor.dev/gvisor/pkg/tcpip/header"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/gateway"
	"github.com/blixard/blixard/vmm/network/netplan"
	"github.com/blixard/blixard/vmm/network/tunnel"
)

// The tunnel may carry smaller packets than guests send. Like any router, the backend then reports the limit to the
// sender, or fragments a packet that allows it.

// routeMTUInterval is the time between two looks at the routes to the peers.
const routeMTUInterval = 30 * time.Second

// probePeers sends the echo requests that are due, and reports and applies the results of earlier ones.
func (b *Backend) probePeers(plan *netplan.Plan, report *logv1.HostNetwork) {
	if time.Since(b.routeMTUAt) > routeMTUInterval {
		b.routeMTUAt = time.Now()
		b.routeMTU = tunnel.RouteMTU(plan)
		if b.routeMTU < boot.RoutedMTU { // wireguard-go would pad beyond it
			b.routeMTU -= b.routeMTU % tunnel.Padding
		}
	}

	round := b.prober.NextRound(plan, b.routeMTU)
	if self := b.local.Load().self.Address; self.IsValid() {
		for _, probe := range round.Probes {
			body := probe.Message()[4:] // after the type, the code and the checksum
			b.tun.send(gateway.ICMPPacket(self, probe.To, byte(header.ICMPv4Echo), body))
		}
	}

	report.UnreachablePeers = round.Unreachable
	report.NarrowPaths = round.Narrow
	b.tun.pathMTU.Store(int32(round.MTU))
	b.stack.link.SetMTU(uint32(round.MTU))
}

// exceedsTunnel reports whether a packet is too large for the tunnel, and must not be fragmented.
func (b *Backend) exceedsTunnel(p packet) bool {
	if len(p.data) <= int(b.tun.pathMTU.Load()) {
		return false
	}
	return p.to.Is6() || header.IPv4(p.data).Flags()&header.IPv4FlagDontFragment != 0
}

// mayEnterTunnel reports whether a packet is for another host, for one of its guests, or for a service.
func (b *Backend) mayEnterTunnel(view *localView, p packet) (isRouted bool) {
	if view.guests[p.to] != nil || view.isSelf(p.to) {
		return false
	}
	b.env.View(func(t *netplan.Table) { isRouted = t.IsRouted(p.to) })
	return isRouted
}

// tooBig returns the ICMP error for a packet that exceeds the tunnel (RFC 1191, RFC 8201).
func (b *Backend) tooBig(p packet) []byte {
	const quotedBytes = 512
	body := binary.BigEndian.AppendUint32(nil, uint32(b.tun.pathMTU.Load()))
	body = append(body, p.data[:quotedBytes]...)
	if p.to.Is6() {
		return gateway.ICMPPacket(p.to, p.from, byte(header.ICMPv6PacketTooBig), body)
	}

	reply := gateway.ICMPPacket(p.to, p.from, byte(header.ICMPv4DstUnreachable), body)
	message := header.ICMPv4(header.IPv4(reply).Payload())
	message.SetCode(header.ICMPv4FragmentationNeeded)
	message.SetChecksum(header.ICMPv4Checksum(message, 0))
	return reply
}

// sendToPeer passes a packet to the tunnel. An IPv4 packet that is too large is fragmented (RFC 791).
func (b *Backend) sendToPeer(p packet) {
	mtu := int(b.tun.pathMTU.Load())
	if len(p.data) <= mtu || p.to.Is6() {
		b.tun.send(p.data)
		return
	}

	const offsetUnit = 8
	whole := header.IPv4(p.data)
	head := p.data[:whole.HeaderLength()]
	step := (mtu - len(head)) / offsetUnit * offsetUnit
	for offset := 0; offset < len(p.payload); offset += step {
		end := min(offset+step, len(p.payload))
		flags := whole.Flags()
		if end < len(p.payload) {
			flags |= header.IPv4FlagMoreFragments
		}

		fragment := header.IPv4(slices.Concat(head, p.payload[offset:end]))
		fragment.SetTotalLength(uint16(len(fragment)))
		fragment.SetFlagsFragmentOffset(flags, whole.FragmentOffset()+uint16(offset))
		fragment.SetChecksum(0)
		fragment.SetChecksum(^fragment.CalculateChecksum())
		b.tun.send(fragment)
	}
}
