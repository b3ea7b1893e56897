package netplan

import (
	"cmp"
	"net/netip"
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// MaxPublishedRanges is the limit of HostFirewall.ports.
const MaxPublishedRanges = 64

// PublishedRange is a range of ports that clients from outside may connect to.
type PublishedRange struct {
	// Ports has a count and a protocol. Its address is empty in place of 0.0.0.0 and ::.
	Ports *blixardv1.PortForward
	// Forwards has one for each address family. The lowest address stands for all replicas of a service.
	Forwards []Forward
}

// PublishedRanges returns the first MaxPublishedRanges by their host ports, without those at a loopback address.
func (p *Plan) PublishedRanges() (list []PublishedRange) {
	forwards := slices.SortedFunc(p.Forwards.All(), func(a, b Forward) int { return cmp.Or(compareRanges(a, b), a.To.Compare(b.To)) })
	forwards = slices.DeleteFunc(forwards, func(f Forward) bool { return f.Listen.IsLoopback() })
	forwards = slices.CompactFunc(forwards, func(a, b Forward) bool { return compareRanges(a, b) == 0 && a.Listen == b.Listen })

	for i, forward := range forwards {
		if i == 0 || compareRanges(forwards[i-1], forward) != 0 {
			list = append(list, PublishedRange{Ports: forward.asPublished()})
		}
		last := &list[len(list)-1]
		last.Forwards = append(last.Forwards, forward)
	}
	return list[:min(len(list), MaxPublishedRanges)]
}

func compareRanges(a, b Forward) int {
	return cmp.Or(
		cmp.Compare(a.First, b.First),
		cmp.Compare(a.Last, b.Last),
		cmp.Compare(a.Protocol, b.Protocol),
		cmp.Compare(a.To.Port(), b.To.Port()),
		a.onlyAddress().Compare(b.onlyAddress()),
	)
}

// onlyAddress returns the address to which the ports are limited, or the zero value.
func (f Forward) onlyAddress() netip.Addr {
	if f.Listen.IsUnspecified() {
		return netip.Addr{}
	}
	return f.Listen
}

func (f Forward) asPublished() *blixardv1.PortForward {
	ports := &blixardv1.PortForward{
		HostPort:  uint32(f.First),
		GuestPort: uint32(f.To.Port()),
		Count:     uint32(f.Last-f.First) + 1,
		Protocol:  blixardv1.Protocol_PROTOCOL_TCP,
	}
	if f.Protocol == UDP {
		ports.Protocol = blixardv1.Protocol_PROTOCOL_UDP
	}
	if !f.Listen.IsUnspecified() {
		ports.Address = f.Listen.String()
	}
	return ports
}
