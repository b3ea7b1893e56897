package gateway

import (
	"net"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"gvisor.dev/gvisor/pkg/tcpip/header"

	"github.com/blixard/blixard/vmm/guest/boot"
)

const dhcpv4ServerPort = dhcpv4.ServerPort

// answerDHCPv4 answers as RFC 2131, section 4.3 describes. A guest that asks for another address, such as a
// clone with the lease of its original, is told to start again.
func (g Guest) answerDHCPv4(message []byte) [][]byte {
	request, err := dhcpv4.FromBytes(message)
	if err != nil || request.OpCode != dhcpv4.OpcodeBootRequest {
		return nil
	}

	own := net.IP(g.IPv4.Addr().AsSlice())
	server := net.IP(g.Gateway.AsSlice())
	wanted := request.RequestedIPAddress()
	if wanted == nil {
		wanted = request.ClientIPAddr
	}

	lease := []dhcpv4.Modifier{dhcpv4.WithYourIP(own), dhcpv4.WithLeaseTime(uint32(leaseTime / time.Second))}
	var kind dhcpv4.MessageType
	var options []dhcpv4.Modifier
	switch t := request.MessageType(); {
	case t == dhcpv4.MessageTypeDiscover:
		kind = dhcpv4.MessageTypeOffer
		options = append(g.dhcpv4Settings(), lease...)
	case t == dhcpv4.MessageTypeRequest && wanted.Equal(own):
		kind = dhcpv4.MessageTypeAck
		options = append(g.dhcpv4Settings(), lease...)
	case t == dhcpv4.MessageTypeRequest:
		kind = dhcpv4.MessageTypeNak
	case t == dhcpv4.MessageTypeInform:
		kind = dhcpv4.MessageTypeAck
		options = g.dhcpv4Settings()
	default:
		return nil
	}

	options = append(options, dhcpv4.WithMessageType(kind), dhcpv4.WithOption(dhcpv4.OptServerIdentifier(server)))
	reply, err := dhcpv4.NewReplyFromRequest(request, options...)
	if err != nil {
		return nil
	}

	to := address(g.IPv4.Addr())
	if kind == dhcpv4.MessageTypeNak || request.IsBroadcast() {
		to = header.IPv4Broadcast
	}
	packet := udpPacket(address(g.Gateway), to, dhcpv4.ServerPort, dhcpv4.ClientPort, reply.ToBytes())
	return [][]byte{g.Frame(packet)}
}

func (g Guest) dhcpv4Settings() []dhcpv4.Modifier {
	gateway := net.IP(g.Gateway.AsSlice())
	domain := boot.SearchDomain(g.Network)
	settings := []dhcpv4.Modifier{
		dhcpv4.WithNetmask(net.CIDRMask(g.IPv4.Bits(), 32)),
		dhcpv4.WithGeneric(dhcpv4.OptionInterfaceMTU, dhcpv4.Uint16(boot.RoutedMTU).ToBytes()),
		dhcpv4.WithDNS(gateway),
		dhcpv4.WithDomainSearchList(domain),
		dhcpv4.WithOption(dhcpv4.OptDomainName(domain)),
		dhcpv4.WithOption(dhcpv4.OptHostName(g.Name)),
	}
	if g.Default {
		settings = append(settings, dhcpv4.WithRouter(gateway))
	}
	return settings
}
