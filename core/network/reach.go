package network

import (
	"slices"
	"strconv"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// routedNetworks returns the names of the routed networks in a VM's newest spec, each once.
func routedNetworks(vm *logv1.VM) (names []string) {
	current := head(vm.GetAttachments(), len(vm.GetSpec().NetworkInterfaces()))
	for _, a := range current {
		if IsRouted(a) && !slices.Contains(names, a.Network) {
			names = append(names, a.Network)
		}
	}
	return names
}

// IsRouted reports whether an attachment is one of a routed network.
func IsRouted(a *logv1.Attachment) bool { return a.Address6 != "" }

// allHosts stands for the whole cluster in a placedKey.
const allHosts = 0

func placedKey(network string, node uint64) string {
	return network + "/" + strconv.FormatUint(node, 10)
}

func (x *Index) countPlaced(vm *logv1.VM, delta int) {
	if vm.GetPlacement() == nil {
		return
	}
	for _, network := range routedNetworks(vm) {
		for _, key := range []string{placedKey(network, allHosts), placedKey(network, vm.Placement.NodeId)} {
			count, _ := x.placedVMs.Delete(key)
			count += delta
			if count != 0 {
				x.placedVMs.Set(key, count)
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
	view := reachView{index: x, network: network, placed: vm}
	report := nodes(host).GetHost().GetNetwork()
	everywhere := view.othersOn(allHosts)
	local := view.othersOn(host)

	// A host without a tunnel reaches only its own VMs.
	if len(report.GetPublicKey()) == 0 {
		return everywhere-local > local
	}

	// missedBy returns the responsive hosts with VMs that a node can't reach.
	missedBy := func(node uint64) []uint64 {
		unreachable := nodes(node).GetHost().GetNetwork().GetUnreachablePeers()
		return slices.DeleteFunc(slices.Clone(unreachable), func(peer uint64) bool {
			return view.othersOn(peer) == 0 || isUnresponsive(nodes(peer))
		})
	}
	missed := 0
	areSeparated := local > 0 // the VMs on the host miss the same peers
	for _, peer := range missedBy(host) {
		missed += view.othersOn(peer)
		areSeparated = areSeparated || len(missedBy(peer)) > 0
	}
	if missed == 0 {
		return false
	}

	mayReachNoPeer := len(report.UnreachablePeers) == MaxUnreachablePeers
	if !areSeparated || mayReachNoPeer {
		return true
	}

	reached := everywhere
	for _, peer := range report.UnreachablePeers {
		reached -= view.othersOn(peer)
	}
	return missed > reached
}

// reachView shows where the VMs of one network are, apart from the VM to be placed.
type reachView struct {
	index   *Index
	network string
	placed  *logv1.VM // may be nil
}

// othersOn returns the number of other VMs on a node, or on allHosts.
func (v reachView) othersOn(node uint64) int {
	count, _ := v.index.placedVMs.Get(placedKey(v.network, node))
	placement := v.placed.GetPlacement()
	if placement == nil {
		return count
	}

	isThere := node == allHosts || node == placement.NodeId
	if isThere && slices.Contains(routedNetworks(v.placed), v.network) {
		count--
	}
	return count
}

// MaxUnreachablePeers limits HostNetwork.unreachable_peers. A host with a full list may reach no peer at all.
const MaxUnreachablePeers = 64
