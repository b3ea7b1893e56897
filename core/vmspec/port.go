package vmspec

import (
	"fmt"
	"math"
	"net/netip"
	"strings"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// ProtocolOf returns the protocol of a forwarded port (default TCP).
func ProtocolOf(p *blixardv1.PortForward) blixardv1.Protocol {
	return max(p.Protocol, blixardv1.Protocol_PROTOCOL_TCP)
}

// PortNumber returns one number for protocol and port, as a key.
func PortNumber(p *logv1.HostPort) uint32 { return uint32(p.Protocol)<<16 | p.Port }

// HostPorts returns the ports of the hosts that p forwards, with the defaults filled in.
func HostPorts(p *blixardv1.PortForward) *logv1.PortRange {
	return &logv1.PortRange{Port: p.HostPort, Count: max(p.Count, 1), Protocol: ProtocolOf(p)}
}

// LastPort returns the highest port of a valid range.
func LastPort(r *logv1.PortRange) uint32 { return r.Port + max(r.Count, 1) - 1 }

// FormatPorts returns ranges as "80/tcp, 5000-5010/udp".
func FormatPorts(ranges ...*logv1.PortRange) string {
	var list []string
	for _, r := range ranges {
		ports := fmt.Sprint(r.Port)
		if r.Count > 1 {
			ports += fmt.Sprint("-", LastPort(r))
		}
		protocol := "tcp"
		if r.Protocol == blixardv1.Protocol_PROTOCOL_UDP {
			protocol = "udp"
		}
		list = append(list, ports+"/"+protocol)
	}
	return strings.Join(list, ", ")
}

// ForwardsOverlap reports whether a packet can match both of two valid forwards.
func ForwardsOverlap(a, b *blixardv1.PortForward) bool {
	if ProtocolOf(a) != ProtocolOf(b) {
		return false
	}
	if a.HostPort > LastPort(HostPorts(b)) || b.HostPort > LastPort(HostPorts(a)) {
		return false
	}

	// A forward without an address takes all addresses, and one at 0.0.0.0 or :: all of its family.
	addressA, _ := netip.ParseAddr(a.Address)
	addressB, _ := netip.ParseAddr(b.Address)
	if !addressA.IsValid() || !addressB.IsValid() {
		return true
	}
	if addressA.IsUnspecified() || addressB.IsUnspecified() {
		return addressA.Is4() == addressB.Is4()
	}
	return addressA == addressB
}

// ValidateHostPorts checks the ports of the hosts that a network may connect to.
func ValidateHostPorts(field string, list []*logv1.PortRange) *logv1.Error {
	if len(list) > maxHostPorts {
		return text.Invalid(field, text.TooMany, len(list), maxHostPorts)
	}
	for i, r := range list {
		if err := checkRange(fmt.Sprintf("%s[%d]", field, i), "port", r); err != nil {
			return err
		}
	}
	return nil
}

// checkRange checks a range of ports. name is that of the field, below field, that has the first port.
func checkRange(field, name string, r *logv1.PortRange) *logv1.Error {
	if r.GetPort() < 1 || r.Port > math.MaxUint16 {
		return text.Invalid(field+"."+name, text.OutOfRange, r.GetPort(), 1, math.MaxUint16)
	}
	if most := math.MaxUint16 - r.Port + 1; r.Count > most {
		return text.Invalid(field+".count", text.OutOfRange, r.Count, 1, most)
	}
	if _, known := blixardv1.Protocol_name[int32(r.Protocol)]; !known {
		return text.Invalid(field+".protocol", text.Unknown, r.Protocol, "PROTOCOL_TCP or PROTOCOL_UDP")
	}
	return nil
}

func checkPort(field string, p *blixardv1.PortForward) *logv1.Error {
	onHost := &logv1.PortRange{Port: p.GetHostPort(), Count: p.GetCount(), Protocol: p.GetProtocol()}
	if err := checkRange(field, "host_port", onHost); err != nil {
		return err
	}
	inGuest := &logv1.PortRange{Port: p.GetGuestPort(), Count: p.GetCount()}
	if err := checkRange(field, "guest_port", inGuest); err != nil {
		return err
	}

	if p.Address == "" {
		return nil
	}
	address, err := netip.ParseAddr(p.Address)
	isCanonical := err == nil && address.Unmap().WithZone("").String() == p.Address
	if !isCanonical {
		return text.Invalid(field+".address", text.PortAddressInvalid, p.Address)
	}
	return nil
}
