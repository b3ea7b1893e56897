package gateway

import (
	"bytes"
	"net"
	"net/netip"
	"slices"
	"testing"

	"github.com/insomniacslk/dhcp/dhcpv4"
	"github.com/insomniacslk/dhcp/dhcpv6"
	"github.com/insomniacslk/dhcp/iana"
	"gvisor.dev/gvisor/pkg/tcpip/header"
)

var db = Guest{
	MAC: net.HardwareAddr{2, 0, 0, 0, 0, 5}, Name: "db", Network: "shop", Default: true,
	IPv4: netip.MustParsePrefix("10.211.0.5/22"), IPv6: netip.MustParsePrefix("fd00:1:2:3::5/64"), Gateway: netip.MustParseAddr("10.211.0.1"),
}

// sentBy returns a frame of the gateway as if a guest had sent it.
func sentBy(mac net.HardwareAddr, frame []byte) []byte { return slices.Concat(MAC, mac, frame[12:]) }

func dhcpv4Frame(t testing.TB, kind dhcpv4.MessageType, options ...dhcpv4.Modifier) []byte {
	m, err := dhcpv4.New(append(options, dhcpv4.WithHwAddr(db.MAC), dhcpv4.WithMessageType(kind))...)
	if err != nil {
		t.Fatal(err)
	}
	return sentBy(db.MAC, db.Frame(udpPacket(header.IPv4Any, header.IPv4Broadcast, dhcpv4.ClientPort, dhcpv4.ServerPort, m.ToBytes())))
}

func dhcpv6Frame(kind dhcpv6.MessageType, has string) []byte {
	m := &dhcpv6.Message{MessageType: kind}
	dhcpv6.WithClientID(&dhcpv6.DUIDLL{HWType: iana.HWTypeEthernet, LinkLayerAddr: db.MAC})(m)
	dhcpv6.WithIANA(dhcpv6.OptIAAddress{IPv6Addr: net.ParseIP(has)})(m)
	from := netip.MustParseAddr("fe80::5")
	to := netip.MustParseAddr("ff02::1:2")
	return sentBy(db.MAC, db.Frame(udpPacket(from, to, dhcpv6.DefaultClientPort, dhcpv6.DefaultServerPort, m.ToBytes())))
}

func arpFrame(sender, target string) []byte {
	request := make(header.ARP, header.ARPSize)
	request.SetIPv4OverEthernet()
	request.SetOp(header.ARPRequest)
	copy(request.ProtocolAddressSender(), net.ParseIP(sender).To4())
	copy(request.ProtocolAddressTarget(), net.ParseIP(target).To4())
	return sentBy(db.MAC, ethernetFrame(MAC, header.ARPProtocolNumber, request))
}

func askDHCPv4(t *testing.T, g Guest, frame []byte) *dhcpv4.DHCPv4 {
	t.Helper()
	reply, err := dhcpv4.FromBytes(g.Answer(frame)[0][header.EthernetMinimumSize+header.IPv4MinimumSize+header.UDPMinimumSize:])
	if err != nil {
		t.Fatal(err)
	}
	return reply
}

func TestLeaseOfAnotherVMEnds(t *testing.T) {
	old := dhcpv4.WithOption(dhcpv4.OptRequestedIPAddress(net.ParseIP("10.211.0.4")))
	if reply := askDHCPv4(t, db, dhcpv4Frame(t, dhcpv4.MessageTypeRequest, old)); reply.MessageType() != dhcpv4.MessageTypeNak {
		t.Errorf("DHCP: got %s", reply.Summary())
	}
	ask := func(kind dhcpv6.MessageType) *dhcpv6.Message {
		frames := db.Answer(dhcpv6Frame(kind, "fd00:1:2:3::4"))
		if len(frames) != 2 || !bytes.Equal(frames[1], db.routerAdvertisement()) {
			t.Fatalf("%s: got %x, want a reply and a router advertisement", kind, frames)
		}
		reply, err := dhcpv6.MessageFromBytes(frames[0][header.EthernetMinimumSize+header.IPv6MinimumSize+header.UDPMinimumSize:])
		if err != nil {
			t.Fatal(err)
		}
		return reply
	}
	if reply := ask(dhcpv6.MessageTypeConfirm); reply.Options.Status().StatusCode != iana.StatusNotOnLink {
		t.Errorf("Confirm: got %s", reply.Summary())
	}
	leases := ask(dhcpv6.MessageTypeRenew).Options.OneIANA().Options.Addresses()
	if len(leases) != 2 || leases[0].IPv6Addr.String() != "fd00:1:2:3::5" || leases[0].ValidLifetime == 0 || leases[1].ValidLifetime != 0 {
		t.Errorf("Renew: got %v", leases)
	}
}

func TestOnlyOneInterfaceHasDefaultRoutes(t *testing.T) {
	second := db
	second.Default = false
	if reply := askDHCPv4(t, second, dhcpv4Frame(t, dhcpv4.MessageTypeDiscover)); reply.Router() != nil || reply.DNS() == nil {
		t.Errorf("got %s", reply.Summary())
	}
	icmp := header.ICMPv6(second.routerAdvertisement()[header.EthernetMinimumSize+header.IPv6MinimumSize:])
	if lifetime := header.NDPRouterAdvert(icmp.MessageBody()).RouterLifetime(); lifetime != 0 {
		t.Errorf("the router has the lifetime %s", lifetime)
	}
}

func TestDefaultNetworkRoutesRepliesToPublicClients(t *testing.T) {
	for _, c := range []struct {
		network   string
		isDefault bool
		want      string
	}{
		{"default", true, "route to 247.0.0.0/8 via 10.211.0.1; route to 0.0.0.0/0 via 10.211.0.1"},
		{"default", false, "route to 247.0.0.0/8 via 10.211.0.1"},
		{"shop", true, ""},
	} {
		guest := db
		guest.Network = c.network
		guest.Default = c.isDefault
		offer := askDHCPv4(t, guest, dhcpv4Frame(t, dhcpv4.MessageTypeDiscover))
		if got := dhcpv4.Routes(offer.ClasslessStaticRoute()).String(); got != c.want {
			t.Errorf("%+v: got %q", c, got)
		}

		route6 := append([]byte{optionRoute, 3, 64, 0, 0, 0, 0xff, 0xff}, net.ParseIP("2001:2:0:247::")...)
		if hasRoute := bytes.Contains(guest.routerAdvertisement(), route6); hasRoute != (c.want != "") {
			t.Errorf("%+v: the router advertisement is %x", c, guest.routerAdvertisement())
		}
	}
}

func TestLastInterfaceGetsTheSearchDomainsOfTheHost(t *testing.T) {
	original := hostSearchDomains
	defer func() { hostSearchDomains = original }()
	hostSearchDomains = func() []string { return []string{"corp.example"} }

	for isLast, want := range map[bool][]string{false: {"shop.blixard.internal"}, true: {"shop.blixard.internal", "corp.example"}} {
		guest := db
		guest.Last = isLast
		offer := askDHCPv4(t, guest, dhcpv4Frame(t, dhcpv4.MessageTypeDiscover))
		if got := offer.DomainSearch().Labels; !slices.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}
	}
}

func TestWhichFramesAreAnswered(t *testing.T) {
	for name, c := range map[string]struct {
		frame    []byte
		answered bool
	}{
		"ARP for a neighbour":       {arpFrame("10.211.0.5", "10.211.0.6"), true},
		"probe for a conflict":      {arpFrame("0.0.0.0", "10.211.0.5"), false},
		"announcement":              {arpFrame("10.211.0.5", "10.211.0.5"), false},
		"ARP from a second network": {arpFrame("10.210.0.6", "10.211.0.1"), true},
		"an ARP probe":              {arpFrame("0.0.0.0", "10.211.0.1"), false},
		"DHCP from another MAC":     {sentBy(net.HardwareAddr{2, 0, 0, 0, 0, 6}, dhcpv4Frame(t, dhcpv4.MessageTypeDiscover)), false},
		"DHCP release":              {dhcpv4Frame(t, dhcpv4.MessageTypeRelease), false},
	} {
		if got := db.Answer(c.frame); len(got) > 0 != c.answered {
			t.Errorf("%s: got %x", name, got)
		}
	}
}

func FuzzAnswer(f *testing.F) {
	f.Add(dhcpv4Frame(f, dhcpv4.MessageTypeDiscover))
	f.Add(dhcpv6Frame(dhcpv6.MessageTypeRenew, "fd00::1"))
	f.Add(arpFrame("10.211.0.5", "10.211.0.6"))
	f.Add(sentBy(db.MAC, db.Frame(ndpPacket(netip.IPv6LinkLocalAllNodes(), header.ICMPv6NeighborSolicit, make([]byte, 20)))))
	f.Fuzz(func(t *testing.T, frame []byte) {
		for _, reply := range db.answer(frame) {
			if !bytes.Equal(reply[6:12], MAC) {
				t.Errorf("the reply %x is not from the gateway", reply)
			}
		}
	})
}
