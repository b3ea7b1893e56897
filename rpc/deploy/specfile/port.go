package specfile

import (
	"fmt"
	"net/netip"
	"strconv"
	"strings"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

const portSyntax = "[ADDRESS:]HOST:GUEST[/udp]"

// ParsePort parses [ADDRESS:]HOST:GUEST[/tcp|/udp]. HOST and GUEST are ports, or ranges of the same length such as
// 5000-5010. An IPv6 address may be in brackets.
func ParsePort(text string) (*blixardv1.PortForward, error) {
	rest, guestText, paired := cutLast(text, ":")
	if !paired {
		return nil, fmt.Errorf("%.40q is not a pair of ports such as 8080:80", text)
	}
	guest, err := ParsePortRange(guestText)
	if err != nil {
		return nil, err
	}

	address, hostText, _ := cutLast(rest, ":")
	host, err := parsePorts(hostText)
	if err != nil {
		return nil, err
	}
	if host.Count != guest.Count {
		return nil, fmt.Errorf("%s and %s have different numbers of ports", hostText, FormatPorts(guest.Port, guest.Count))
	}

	if address != "" {
		bare := strings.TrimSuffix(strings.TrimPrefix(address, "["), "]")
		ip, err := netip.ParseAddr(bare)
		if err != nil {
			return nil, fmt.Errorf("%.60q is not an IP address", address)
		}
		address = ip.Unmap().String()
	}
	return &blixardv1.PortForward{
		Address:   address,
		HostPort:  host.Port,
		GuestPort: guest.Port,
		Count:     host.Count,
		Protocol:  guest.Protocol,
	}, nil
}

// cutLast cuts text around the last separator. Without one, the whole text is after.
func cutLast(text, separator string) (before, after string, found bool) {
	i := strings.LastIndex(text, separator)
	if i < 0 {
		return "", text, false
	}
	return text[:i], text[i+len(separator):], true
}

// ParsePortRange parses PORT[-LAST][/tcp|/udp].
func ParsePortRange(text string) (*blixardv1.PortRange, error) {
	ports, protocol, hasProtocol := strings.Cut(text, "/")
	r, err := parsePorts(ports)
	if err != nil {
		return nil, err
	}

	switch {
	case protocol == "udp":
		r.Protocol = blixardv1.Protocol_PROTOCOL_UDP
	case protocol == "tcp":
		r.Protocol = blixardv1.Protocol_PROTOCOL_TCP
	case hasProtocol:
		return nil, fmt.Errorf("%.40q is neither tcp nor udp", protocol)
	}
	return r, nil
}

// parsePorts parses PORT[-LAST]. The count of a single port is 0.
func parsePorts(text string) (*blixardv1.PortRange, error) {
	firstText, lastText, isRange := strings.Cut(text, "-")
	first, err := strconv.ParseUint(firstText, 10, 16)
	if err != nil || first == 0 {
		return nil, fmt.Errorf("%.40q is not a port", text)
	}
	r := &blixardv1.PortRange{Port: uint32(first)}
	if !isRange {
		return r, nil
	}

	last, err := strconv.ParseUint(lastText, 10, 16)
	if err != nil || last < first {
		return nil, fmt.Errorf("%.40q is not a range of ports such as 5000-5010", text)
	}
	if last > first {
		r.Count = uint32(last - first + 1)
	}
	return r, nil
}

// FormatPorts returns consecutive ports as 80 or 5000-5010. A count of 0 means 1.
func FormatPorts(first, count uint32) string {
	if count <= 1 {
		return fmt.Sprint(first)
	}
	return fmt.Sprintf("%d-%d", first, first+count-1)
}

// FormatHostPorts returns the hosts' side of a forward, as 8080 or [::1]:8080.
func FormatHostPorts(p *blixardv1.PortForward) string {
	address := p.Address
	if strings.Contains(address, ":") {
		address = "[" + address + "]"
	}
	return join(":", address, FormatPorts(p.HostPort, p.Count))
}

// ProtocolName returns tcp or udp.
func ProtocolName(p blixardv1.Protocol) string {
	if p == blixardv1.Protocol_PROTOCOL_UDP {
		return "udp"
	}
	return "tcp"
}

func formatPort(p *blixardv1.PortForward) string {
	text := FormatHostPorts(p) + ":" + FormatPorts(p.GuestPort, p.Count)
	if p.Protocol != blixardv1.Protocol_PROTOCOL_UNSPECIFIED {
		text += "/" + ProtocolName(p.Protocol)
	}
	return text
}
