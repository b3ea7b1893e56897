package vmspec

import (
	"fmt"
	"net/netip"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	maxInterfaces = 8
	maxForwards   = 32 // per interface
	maxNameserver = 3
	// cmdlinePerInterface is the number of bytes that an interface uses in the kernel's command line.
	cmdlinePerInterface = 160
)

// ValidateNetwork checks the name and spec of a network.
func ValidateNetwork(name string, spec *logv1.NetworkSpec) *logv1.Error {
	if err := ValidateName(name); err != nil {
		return err
	}
	prefix, err := netip.ParsePrefix(spec.GetCidr())
	switch {
	case err != nil || !prefix.Addr().Is4():
		return invalidField("spec.cidr", text.RangeInvalid, spec.GetCidr())
	case prefix.Bits() < 8 || prefix.Bits() > 30:
		return invalidField("spec.cidr", text.PrefixOutOfRange, prefix.Bits())
	case prefix != prefix.Masked():
		return invalidField("spec.cidr", text.RangeStart, prefix.Addr(), prefix.Masked().String())
	case prefix.Addr().IsLoopback() || prefix.Addr().IsMulticast() || prefix.Addr().IsUnspecified() || prefix.Addr().IsLinkLocalUnicast():
		return invalidField("spec.cidr", text.RangeReserved, prefix.String())
	}
	if g := spec.GetGateway(); g != "" {
		a, err := parseIPv4("spec.gateway", g)
		if err != nil {
			return err
		}
		p := PoolOf(&logv1.NetworkSpec{Cidr: spec.Cidr})
		if n := AddressNumber(a); n < p.First || n > p.Last {
			return invalidField("spec.gateway", text.GatewayOutside, g, spec.Cidr)
		}
	}
	if b := spec.GetBridge(); b != "" {
		bad := !consistsOf(b, func(r rune) bool {
			return r >= 'a' && r <= 'z' || r >= 'A' && r <= 'Z' || r >= '0' && r <= '9' || strings.ContainsRune("_.-", r)
		})
		if bad || len(b) > 15 || b == "." || b == ".." || b[0] == '-' {
			return invalidField("spec.bridge", text.BridgeNameInvalid, b)
		}
	}
	if n := len(spec.GetDns()); n > maxNameserver {
		return invalidField("spec.dns", text.TooMany, n, maxNameserver)
	}
	for i, d := range spec.GetDns() {
		if _, err := parseIPv4(fmt.Sprintf("spec.dns[%d]", i), d); err != nil {
			return err
		}
	}
	return nil
}

// parseIPv4 parses an IPv4 address, which must be in canonical form.
func parseIPv4(field, addr string) (netip.Addr, *logv1.Error) {
	a, err := netip.ParseAddr(addr)
	if err != nil || !a.Is4() || a.String() != addr {
		return a, invalidField(field, text.AddressInvalid, addr)
	}
	return a, nil
}

// OnlyPorts reports whether an interface is a user interface with ports and no other setting. A VM that
// Nix builds can have one, in addition to the interfaces of its configuration.
func OnlyPorts(i *logv1.Interface) bool {
	return len(i.GetPorts()) > 0 && proto.Equal(i, &logv1.Interface{Kind: &logv1.Interface_User{User: &logv1.UserInterface{}}, Ports: i.Ports})
}

// CheckInterfaces checks spec.networks.
func CheckInterfaces(s *logv1.VMSpec) *logv1.Error {
	list := s.GetNetworks()
	if len(list) == 0 {
		return nil
	}
	switch {
	case NixBuilt(s) && len(list) == 1 && OnlyPorts(list[0]):
	case s.GetNixos() != nil:
		return invalidField("spec.networks", text.NetworksOfNixOS)
	case s.GetProcess() != nil:
		return invalidField("spec.networks", text.NetworksOfProcess)
	case s.GetFlake() != nil:
		return invalidField("spec.networks", text.NetworksOfFlake)
	case s.GetImage() == nil:
		return invalidField("spec.networks", text.NetworksNeedImage)
	case len(list) > maxInterfaces:
		return invalidField("spec.networks", text.TooMany, len(list), maxInterfaces)
	}
	if most := maxCmdline - cmdlinePerInterface*(len(list)-1); len(s.GetImage().GetCmdline()) > most {
		return invalidField("spec.image.cmdline", text.CmdlineWithInterfaces, len(s.GetImage().GetCmdline()), len(list), most)
	}
	users := 0
	ports, macs, addresses := map[uint32]bool{}, map[string]bool{}, map[string]bool{}
	for i, w := range list {
		field := fmt.Sprintf("spec.networks[%d]", i)
		if err := checkAttached(field, w); err != nil {
			return err
		}
		if w.GetUser() != nil {
			users++
		}
		if users > 1 {
			return invalidField(field+".user", text.SecondUserNetwork)
		}
		for j, p := range w.Ports {
			n := PortNumber(&logv1.HostPort{Port: p.HostPort, Protocol: ProtocolOf(p)})
			if ports[n] {
				return invalidField(fmt.Sprintf("%s.ports[%d]", field, j), text.PortForwardedTwice, p.HostPort)
			}
			ports[n] = true
		}
		mac, address := strings.ToLower(w.Mac), w.GetNetwork()+" "+w.Address
		if mac != "" && macs[mac] {
			return invalidField(field+".mac", text.InterfaceValueTaken)
		}
		if w.Address != "" && addresses[address] {
			return invalidField(field+".address", text.InterfaceValueTaken)
		}
		macs[mac], addresses[address] = true, true
	}
	return nil
}

func checkAttached(field string, w *logv1.Interface) *logv1.Error {
	switch w.GetKind().(type) {
	case *logv1.Interface_User:
		if w.Address != "" {
			return invalidField(field+".address", text.UserNetworkAddress)
		}
	case *logv1.Interface_Network:
		if err := ValidateName(w.GetNetwork()); err != nil {
			err.Field = field + ".network"
			return err
		}
		if len(w.Ports) > 0 {
			return invalidField(field+".ports", text.PortsNeedUserNetwork)
		}
		if w.Address != "" {
			if _, err := parseIPv4(field+".address", w.Address); err != nil {
				return err
			}
		}
	default:
		return invalidField(field, text.InterfaceUnattached)
	}
	if err := checkBandwidths(field, w); err != nil {
		return err
	}
	if w.Mac != "" && !unicastMAC(w.Mac) {
		return invalidField(field+".mac", text.MACInvalid, w.Mac)
	}
	if n := len(w.Ports); n > maxForwards {
		return invalidField(field+".ports", text.TooMany, n, maxForwards)
	}
	for i, p := range w.Ports {
		if err := checkPort(fmt.Sprintf("%s.ports[%d]", field, i), p); err != nil {
			return err
		}
	}
	return nil
}

func checkPort(field string, p *logv1.PortForward) *logv1.Error {
	for _, n := range []struct {
		name string
		port uint32
	}{{"host_port", p.GetHostPort()}, {"guest_port", p.GetGuestPort()}} {
		if n.port < 1 || n.port > 65535 {
			return invalidField(field+"."+n.name, text.OutOfRange, n.port, 1, 65535)
		}
	}
	if _, known := logv1.Protocol_name[int32(p.Protocol)]; !known {
		return invalidField(field+".protocol", text.Unknown, p.Protocol, "PROTOCOL_TCP or PROTOCOL_UDP")
	}
	if p.Address != "" {
		if _, err := parseIPv4(field+".address", p.Address); err != nil {
			return err
		}
	}
	return nil
}
