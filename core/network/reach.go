package network

import (
	"slices"
	"strconv"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// routedNetworks returns the names of the routed networks in a VM's newest spec, each once.
func routedNetworks(vm *logv1.VM) (names []string) {
	for _, a := range vm.GetAttachments()[:min(len(vm.GetAttachments()), len(vm.GetSpec().NetworkInterfaces()))] {
		if IsRouted(a) && !slices.Contains(names, a.Network) {
			names = append(names, a.Network)
		}
	}
	return names
}

// IsRouted reports whether an attachment is one of a routed network.
func IsRouted(a *logv1.Attachment) bool { return a.Address6 != "" }

// allHosts stands for the whole cluster in a memberKey.
const allHosts = 0

func memberKey(network string, node uint64) string {
	return network + "/" + strconv.FormatUint(node, 10)
}

func (x *Index) countMember(vm *logv1.VM, delta int) {
	if vm.GetPlacement() == nil {
		return
	}
	for _, network := range routedNetworks(vm) {
		for _, key := range []string{memberKey(network, allHosts), memberKey(network, vm.Placement.NodeId)} {
			if n, _ := x.members.Delete(key); n+delta != 0 {
				x.members.Set(key, n+delta)
			}
		}
	}
}

// IsCutOff reports whether a VM would not reach the other VMs of a network from a host. If those are separated
// from each other already, a host is cut off only if it can't reach most of them. So one broken host can't rule
// out all others.
//
// The VM to be placed is not counted; it may be nil. The VMs of unresponsive hosts are not counted either, because
// no host reaches them.
func (x *Index) IsCutOff(network string, host uint64, vm *logv1.VM, nodes func(id uint64) *logv1.Node, isUnresponsive func(*logv1.Node) bool) bool {
	report := nodes(host).GetHost().GetNetwork()
	others := func(node uint64) int {
		n, _ := x.members.Get(memberKey(network, node))
		if p := vm.GetPlacement(); p != nil && (node == allHosts || node == p.NodeId) && slices.Contains(routedNetworks(vm), network) {
			n--
		}
		return n
	}
	// missedBy returns the responsive hosts with VMs that a node can't reach.
	missedBy := func(node uint64) []uint64 {
		return slices.DeleteFunc(slices.Clone(nodes(node).GetHost().GetNetwork().GetUnreachablePeers()), func(peer uint64) bool {
			return others(peer) == 0 || isUnresponsive(nodes(peer))
		})
	}
	if len(report.GetPublicKey()) == 0 { // the host has no tunnel
		return others(allHosts) > 2*others(host)
	}
	reached := others(allHosts)
	missed := 0
	separated := others(host) > 0
	for _, peer := range report.UnreachablePeers {
		reached -= others(peer)
	}
	for _, peer := range missedBy(host) {
		missed, separated = missed+others(peer), separated || len(missedBy(peer)) > 0
	}
	return missed > 0 && (!separated || missed > reached || len(report.UnreachablePeers) == MaxUnreachablePeers)
}

// MaxUnreachablePeers limits HostNetwork.unreachable_peers. A host with a full list may reach no peer at all.
const MaxUnreachablePeers = 64
