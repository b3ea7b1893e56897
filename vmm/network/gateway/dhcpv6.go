package gateway

import (
	"net"
	"net/netip"
	"time"

	"github.com/insomniacslk/dhcp/dhcpv6"
	"github.com/insomniacslk/dhcp/iana"

	"github.com/blixard/blixard/vmm/guest/boot"
)

const dhcpv6ServerPort = dhcpv6.DefaultServerPort

// renewAfter is how often a guest renews its IPv6 address. Each reply comes with a router advertisement,
// so the guest's routes never expire, and the host needs no timer.
const renewAfter = time.Hour

// answerDHCPv6 answers as RFC 8415, section 18.3 describes.
func (g Guest) answerDHCPv6(from netip.Addr, message []byte) [][]byte {
	request, err := dhcpv6.MessageFromBytes(message)
	if err != nil || request.Options.ClientID() == nil {
		return nil
	}

	reply := &dhcpv6.Message{MessageType: dhcpv6.MessageTypeReply, TransactionID: request.TransactionID}
	reply.AddOption(dhcpv6.OptClientID(request.Options.ClientID()))
	reply.AddOption(dhcpv6.OptServerID(&dhcpv6.DUIDLL{HWType: iana.HWTypeEthernet, LinkLayerAddr: MAC}))

	switch request.Type() {
	case dhcpv6.MessageTypeSolicit:
		if request.GetOneOption(dhcpv6.OptionRapidCommit) != nil {
			dhcpv6.WithRapidCommit(reply)
		} else {
			reply.MessageType = dhcpv6.MessageTypeAdvertise
			reply.AddOption(dhcpv6.OptPreference(255)) // the guest need not wait for other servers
		}
		g.addLease(reply, request)
	case dhcpv6.MessageTypeRequest, dhcpv6.MessageTypeRenew, dhcpv6.MessageTypeRebind:
		g.addLease(reply, request)
	case dhcpv6.MessageTypeConfirm:
		status := iana.StatusSuccess
		if len(g.foreignAddresses(request)) > 0 {
			status = iana.StatusNotOnLink
		}
		reply.AddOption(&dhcpv6.OptStatusCode{StatusCode: status})
	case dhcpv6.MessageTypeRelease, dhcpv6.MessageTypeDecline:
		reply.AddOption(&dhcpv6.OptStatusCode{StatusCode: iana.StatusSuccess})
	case dhcpv6.MessageTypeInformationRequest:
		// The reply needs no further options, and is sent below.
	default:
		return nil
	}

	packet := udpPacket(boot.Router, from, dhcpv6.DefaultServerPort, dhcpv6.DefaultClientPort, reply.ToBytes())
	return [][]byte{g.Frame(packet), g.routerAdvertisement()}
}

// addLease gives the guest its address, and ends the lease of each other address that it has.
func (g Guest) addLease(reply, request *dhcpv6.Message) {
	asked := request.Options.OneIANA()
	if asked == nil {
		reply.AddOption(&dhcpv6.OptStatusCode{StatusCode: iana.StatusNoAddrsAvail})
		return
	}

	lease := &dhcpv6.OptIANA{IaId: asked.IaId, T1: renewAfter, T2: 2 * renewAfter}
	lease.Options.Add(&dhcpv6.OptIAAddress{
		IPv6Addr:          g.IPv6.Addr().AsSlice(),
		PreferredLifetime: leaseTime,
		ValidLifetime:     leaseTime,
	})

	extendsLease := request.Type() == dhcpv6.MessageTypeRenew || request.Type() == dhcpv6.MessageTypeRebind
	if extendsLease {
		for _, ip := range g.foreignAddresses(request) {
			lease.Options.Add(&dhcpv6.OptIAAddress{IPv6Addr: ip}) // the lifetimes of 0 end the lease
		}
	}
	reply.AddOption(lease)
}

// foreignAddresses returns the addresses in a request that are not the guest's.
func (g Guest) foreignAddresses(request *dhcpv6.Message) (list []net.IP) {
	asked := request.Options.OneIANA()
	if asked == nil {
		return nil
	}

	own := net.IP(g.IPv6.Addr().AsSlice())
	for _, option := range asked.Options.Addresses() {
		if !own.Equal(option.IPv6Addr) {
			list = append(list, option.IPv6Addr)
		}
	}
	return list
}
