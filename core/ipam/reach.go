package ipam

import (
	"slices"
	"strconv"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// routedNetworks returns the names of the routed networks in a VM's newest spec, each once.
func routedNetworks(vm *logv1.VM) (names []string) {
	for _, a := range vm.GetAttachments()[:min(len(vm.GetAttachments()), len(vm.GetSpec().GetNetworks()))] {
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

// IsCutOff reports whether a host reaches fewer of the other VMs of a network than it can't reach. So VMs that
// reach each other are never separated, and VMs that are separated already still find hosts.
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
	reached, missed := others(allHosts), 0
	for _, peer := range report.GetUnreachablePeers() {
		if reached -= others(peer); others(peer) > 0 && !isUnresponsive(nodes(peer)) {
			missed += others(peer)
		}
	}
	if len(report.GetPublicKey()) == 0 { // the host has no tunnel
		reached, missed = others(host), missed+reached-others(host)
	}
	return missed > reached || missed > 0 && len(report.GetUnreachablePeers()) == MaxUnreachablePeers
}

// MaxUnreachablePeers limits HostNetwork.unreachable_peers. A host with a full list may reach no peer at all.
const MaxUnreachablePeers = 64
