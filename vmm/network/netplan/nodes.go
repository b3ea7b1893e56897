package netplan

import (
	"net/netip"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// planAddresses counts the addresses and subnets of a node. A host needs no admin to accept its own.
func (t *Table) planAddresses(row *logv1.Peer, advertised []netip.Addr, d direction) {
	accepted := validPrefixes(row.Addresses)
	claimed := validPrefixes(row.UnacceptedAddresses)
	if row.NodeId == t.self {
		accepted = append(accepted, claimed...)
		claimed = nil
	}

	for _, own := range accepted {
		t.Plan.Nodes.count(own.Addr(), d)
		t.Plan.Subnets.count(own.Masked(), d)
	}
	for _, claim := range claimed {
		t.claims.count(claim.Addr(), d)
	}

	for _, address := range advertised {
		if !slices.ContainsFunc(claimed, func(claim netip.Prefix) bool { return claim.Addr() == address }) {
			t.Plan.Nodes.count(address, d)
			t.Plan.Advertised.count(address, d)
		}
	}
}

// planClaims closes the unaccepted addresses of other nodes in the subnets of this host. So the nodes of a LAN stay closed
// when their provider changes the IPv6 prefix.
func (t *Table) planClaims() {
	for _, address := range t.nearClaims {
		t.Plan.Nodes.count(address, remove)
	}

	t.nearClaims = nil
	for address := range t.claims.All() { // any order: they fill a set
		if t.isInOwnSubnet(address) {
			t.Plan.Nodes.count(address, add)
			t.nearClaims = append(t.nearClaims, address)
		}
	}
	t.claims.settle()
}

func (t *Table) isInOwnSubnet(address netip.Addr) bool {
	self := t.peers.byKey[t.self]
	own := validPrefixes(slices.Concat(self.GetAddresses(), self.GetUnacceptedAddresses()))
	return slices.ContainsFunc(own, func(subnet netip.Prefix) bool { return subnet.Contains(address) })
}

func validPrefixes(texts []string) (list []netip.Prefix) {
	for _, text := range texts {
		if prefix, err := netip.ParsePrefix(text); err == nil {
			list = append(list, prefix)
		}
	}
	return list
}
