package gateway

import (
	"net"
	"net/netip"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/network/netplan"
)

const dhcpv4ServerPort = dhcpv4.ServerPort

// answerDHCPv4 answers as RFC 2131, section 4.3 describes. A guest that asks for another address, such as a
// clone with the lease of its original, is told to start again.
func (g Guest) answerDHCPv4(message []byte) [][]byte {
	request, err := dhcpv4.FromBytes(message)
	if err != nil || request.OpCode != dhcpv4.OpcodeBootRequest {
		return nil
	}

	kind, options, hasAnswer := g.chooseDHCPv4Answer(request)
	if !hasAnswer {
		return nil
	}
	server := dhcpv4.OptServerIdentifier(g.Gateway.AsSlice())
	options = append(options, dhcpv4.WithMessageType(kind), dhcpv4.WithOption(server))
	reply, err := dhcpv4.NewReplyFromRequest(request, options...)
	if err != nil {
		return nil
	}

	to := g.IPv4.Addr()
	if kind == dhcpv4.MessageTypeNak || request.IsBroadcast() {
		to = header.IPv4Broadcast
	}
	packet := udpPacket(g.Gateway, to, dhcpv4.ServerPort, dhcpv4.ClientPort, reply.ToBytes())
	return [][]byte{g.Frame(packet)}
}

// chooseDHCPv4Answer returns the type and the options of the reply to a request.
func (g Guest) chooseDHCPv4Answer(request *dhcpv4.DHCPv4) (kind dhcpv4.MessageType, options []dhcpv4.Modifier, hasAnswer bool) {
	own := net.IP(g.IPv4.Addr().AsSlice())
	lease := []dhcpv4.Modifier{dhcpv4.WithYourIP(own), dhcpv4.WithLeaseTime(uint32(leaseTime / time.Second))}

	switch request.MessageType() {
	case dhcpv4.MessageTypeDiscover:
		return dhcpv4.MessageTypeOffer, append(g.dhcpv4Settings(), lease...), true
	case dhcpv4.MessageTypeRequest:
		if !requestedAddress(request).Equal(own) {
			return dhcpv4.MessageTypeNak, nil, true
		}
		return dhcpv4.MessageTypeAck, append(g.dhcpv4Settings(), lease...), true
	case dhcpv4.MessageTypeInform:
		return dhcpv4.MessageTypeAck, g.dhcpv4Settings(), true
	}
	return dhcpv4.MessageTypeNone, nil, false
}

// requestedAddress returns the address that a guest asks for. A renewal has it in the header, and not in an option.
func requestedAddress(request *dhcpv4.DHCPv4) net.IP {
	if wanted := request.RequestedIPAddress(); wanted != nil {
		return wanted
	}
	return request.ClientIPAddr
}

// hostSearchDomains is a variable for tests.
var hostSearchDomains = boot.HostSearchDomains

func (g Guest) dhcpv4Settings() []dhcpv4.Modifier {
	gateway := net.IP(g.Gateway.AsSlice())
	domain := boot.SearchDomain(g.Network)

	// The host's domains come after those of all networks, so that the name of a VM takes precedence.
	search := []string{domain}
	if g.Last {
		search = append(search, hostSearchDomains()...)
	}

	settings := []dhcpv4.Modifier{
		dhcpv4.WithNetmask(net.CIDRMask(g.IPv4.Bits(), 32)),
		dhcpv4.WithGeneric(dhcpv4.OptionInterfaceMTU, dhcpv4.Uint16(boot.RoutedMTU).ToBytes()),
		dhcpv4.WithDNS(gateway),
		dhcpv4.WithDomainSearchList(search...),
		dhcpv4.WithOption(dhcpv4.OptDomainName(domain)),
		dhcpv4.WithOption(dhcpv4.OptHostName(g.Name)),
	}
	if g.Default {
		settings = append(settings, dhcpv4.WithRouter(gateway))
	}
	if g.routesPublicSources() {
		settings = append(settings, dhcpv4.WithOption(g.staticRoutes()))
	}
	return settings
}

// staticRoutes returns the route to the public sources. A guest that gets this option ignores that for the router (RFC 3442).
func (g Guest) staticRoutes() dhcpv4.Option {
	routeTo := func(p netip.Prefix) *dhcpv4.Route {
		return &dhcpv4.Route{Dest: &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), 32)}, Router: g.Gateway.AsSlice()}
	}
	routes := []*dhcpv4.Route{routeTo(netplan.PublicSources)}
	if g.Default {
		routes = append(routes, routeTo(netip.PrefixFrom(netip.IPv4Unspecified(), 0)))
	}
	return dhcpv4.OptClasslessStaticRoute(routes...)
}
