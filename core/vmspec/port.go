package vmspec

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// ProtocolOf returns the protocol of a forwarded port (default TCP).
func ProtocolOf(p *logv1.PortForward) logv1.Protocol {
	return max(p.Protocol, logv1.Protocol_PROTOCOL_TCP)
}

// PortNumber returns one number for protocol and port, as a key.
func PortNumber(p *logv1.HostPort) uint32 { return uint32(p.Protocol)<<16 | p.Port }

// ForwardsToGuestPort reports whether a port of the host is forwarded to this TCP port of the guest.
func ForwardsToGuestPort(s *logv1.VMSpec, port uint32) bool {
	return slices.ContainsFunc(s.GetNetworks(), func(i *logv1.Interface) bool {
		return slices.ContainsFunc(i.GetPorts(), func(p *logv1.PortForward) bool {
			return p.GuestPort == port && p.Protocol != logv1.Protocol_PROTOCOL_UDP
		})
	})
}
