package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func (s *scene) reportAddresses(host string, addresses ...string) {
	report := rootNetwork(host)
	report.Addresses = addresses
	s.reportNetwork(host, report)
}

// wantClosed checks the addresses of a node in the table for hosts.
func (s *scene) wantClosed(node, addresses string) {
	s.t.Helper()
	var got []string
	for _, peer := range s.NetworkTable().Page(nil, 100).Table.Peers {
		if peer.Name == node {
			got = peer.Addresses
		}
	}
	wantEqual(s.t, strings.Join(got, " "), addresses)
}

func TestAddressOutsideKnownSubnetsCountsAfterAcceptance(t *testing.T) {
	const foreign = "198.51.100.10/24"
	s := newScene(t, "ant", "bee")
	s.reportAddresses("bee", "192.0.2.2/24")
	s.reportAddresses("bee") // the next report is not a first one
	s.reportAddresses("bee", "192.0.2.3/24", foreign)
	wantEqual(t, len(s.lastEvents()), 1)
	s.wantClosed("bee", "192.0.2.3/24")
	s.refuse(&logv1.AddFloatingAddressOp{Address: "198.51.100.50"}, codePrecondition, text.FloatingNoHost, "198.51.100.50")

	s.reportAddresses("bee", foreign)
	s.wantEvents()
	s.refuse(&logv1.AcceptAddressesOp{Name: "ant", Addresses: []string{foreign}}, codePrecondition, text.NodeLacksAddress, "ant", foreign)

	before := s.node("bee").PeerRevision
	s.accept(&logv1.AcceptAddressesOp{Name: "bee", Addresses: []string{foreign}})
	s.wantClosed("bee", foreign)
	wantEqual(t, s.node("bee").PeerRevision > before, true)
	s.accept(&logv1.AddFloatingAddressOp{Address: "198.51.100.50"})

	s.reportAddresses("bee", "198.51.100.11/24")
	s.wantClosed("bee", "198.51.100.11/24")
}

func TestWiderPrefixNeedsAcceptance(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.reportAddresses("bee", "2001:db8::2/64")
	s.reportAddresses("bee", "2001:db8::3/3", "2001:db8::4/128")
	s.wantClosed("bee", "2001:db8::4/128")
}

func TestFirstReportCannotClaimTheInternet(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.reportAddresses("bee", "172.16.0.2/12", "192.0.2.2/0")
	s.wantClosed("bee", "172.16.0.2/12")
}

func TestAdvertisedAddressNeedsAcceptance(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.reportAddresses("bee", "192.0.2.2/24")
	s.apply(&logv1.SetAddressOp{NodeId: s.node("bee").Id, Address: "198.51.100.10:7946"})
	wantEqual(t, strings.Join(s.node("bee").UnacceptedAddresses, " "), "198.51.100.10/32")

	s.accept(&logv1.AcceptAddressesOp{Name: "bee", Addresses: []string{"198.51.100.10/32"}})
	wantEqual(t, len(s.node("bee").UnacceptedAddresses), 0)
}
