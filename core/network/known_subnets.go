package network

import (
	"net/netip"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/network/netplan"
)

// All hosts close the addresses of nodes to their guests, and a node can report any address. So an address counts only
// in a subnet that the node had when it joined, or that an admin has accepted. A host closes its own addresses anyway.

const maxKnownSubnets = 128

// reportedAddresses returns the addresses that a node has reported, with their prefix lengths.
func reportedAddresses(n *logv1.Node) []string {
	if n.Host != nil {
		return n.Host.Network.GetAddresses()
	}
	return n.MachineAddresses
}

// claimedAddresses returns the reportedAddresses, and the advertised address if that is another one, as behind NAT.
func claimedAddresses(n *logv1.Node) []string {
	reported := reportedAddresses(n)
	advertised, _ := netip.ParseAddr(HostOf(n.Address))
	isSame := func(address string) bool { return strings.HasPrefix(address, advertised.String()+"/") }
	if !advertised.IsGlobalUnicast() || slices.ContainsFunc(reported, isSame) {
		return reported
	}
	return append(slices.Clip(reported), netip.PrefixFrom(advertised, advertised.BitLen()).String())
}

// isImplausible reports whether a prefix is wider than that of any LAN. It would make much of the internet a known subnet.
func isImplausible(address string) bool {
	isPrivate := slices.ContainsFunc(netplan.PrivateRanges(), func(r netip.Prefix) bool { return covers(r.String(), address) })
	prefix := netip.MustParsePrefix(address)
	if prefix.Addr().Is4() {
		return prefix.Bits() < 16 && !isPrivate
	}
	return prefix.Bits() < 48 && !isPrivate
}

// machineAddresses returns the reportedAddresses that count.
func machineAddresses(n *logv1.Node) []string {
	return without(reportedAddresses(n), n.UnacceptedAddresses)
}

func without(list, removed []string) []string {
	if len(removed) == 0 {
		return list
	}
	return slices.DeleteFunc(slices.Clone(list), func(s string) bool { return slices.Contains(removed, s) })
}

// SortAddresses updates the known subnets and the unaccepted addresses of a node after a report, and returns the
// addresses that are newly unaccepted. isAlone means that the cluster has no other node, which an address could harm.
func SortAddresses(n *logv1.Node, isAlone bool) (found []string) {
	isFirstReport := len(n.KnownSubnets) == 0
	if isFirstReport && len(reportedAddresses(n)) == 0 { // the report is still to come
		return nil
	}
	if isFirstReport || isAlone {
		addKnownSubnets(n, slices.DeleteFunc(slices.Clone(claimedAddresses(n)), isImplausible))
	}

	before := n.UnacceptedAddresses
	n.UnacceptedAddresses = unknownAddresses(n)
	return without(n.UnacceptedAddresses, before)
}

// AcceptAddresses returns a copy of a node in which some of its addresses count, and all others in their subnets.
func AcceptAddresses(old *logv1.Node, addresses []string) (*logv1.Node, *logv1.Error) {
	if len(addresses) == 0 {
		return nil, text.Invalid("addresses", text.NodeAddressesMissing, old.Name)
	}
	if missing := without(addresses, claimedAddresses(old)); len(missing) > 0 {
		return nil, text.FailedPrecondition("", text.NodeLacksAddress, old.Name, cleanText(missing[0], maxShortText))
	}

	node := proto.CloneOf(old)
	addKnownSubnets(node, addresses)
	node.UnacceptedAddresses = unknownAddresses(node)
	return node, nil
}

func unknownAddresses(n *logv1.Node) (list []string) {
	for _, address := range claimedAddresses(n) {
		if !isKnown(n, address) {
			list = append(list, address)
		}
	}
	return list
}

func isKnown(n *logv1.Node, address string) bool {
	return slices.ContainsFunc(n.KnownSubnets, func(subnet string) bool { return covers(subnet, address) })
}

// covers reports whether a subnet contains an address together with its prefix. With the setting block_lan, a wider
// prefix would close more than the subnet.
func covers(subnet, address string) bool {
	outer, _ := netip.ParsePrefix(subnet)
	inner, _ := netip.ParsePrefix(address)
	return outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
}

// addKnownSubnets adds the subnets of reported addresses. A full list loses those in which the node has no address now.
func addKnownSubnets(n *logv1.Node, addresses []string) {
	for _, address := range addresses {
		if !isKnown(n, address) {
			n.KnownSubnets = append(slices.Clip(n.KnownSubnets), netip.MustParsePrefix(address).Masked().String())
		}
	}

	if len(n.KnownSubnets) > maxKnownSubnets {
		inUse := without(claimedAddresses(n), unknownAddresses(n))
		n.KnownSubnets = nil
		addKnownSubnets(n, inUse)
	}
}
