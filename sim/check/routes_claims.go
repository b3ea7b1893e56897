package check

import (
	"net/netip"
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

const needsAcceptance = "a new address of a node counts only after it is accepted"

// claimsChecker is the part of the checker routes that follows world.ClaimedAddress. The plan of another host may have it only after an admin
// has accepted it, or after a node has had it in its first report or as the only node.
type claimsChecker struct {
	mayCount bool
	// hasReported has the nodes that have reported an address before the newest entry.
	hasReported map[uint64]bool
	hasClaimed  map[uint64]bool
}

var claimedAddress = netip.MustParsePrefix(world.ClaimedAddress).Addr()

func claimsAddress(node *logv1.Node) bool {
	return slices.Contains(node.GetHost().GetNetwork().GetAddresses(), world.ClaimedAddress)
}

func (ck *claimsChecker) subscribe(w *env) {
	ck.hasReported = map[uint64]bool{}
	ck.hasClaimed = map[uint64]bool{}
	w.onGap(func(state *cluster.State) {
		clear(ck.hasReported)
		for node := range state.Nodes {
			ck.hasReported[node.Id] = len(node.KnownSubnets) > 0
			ck.hasClaimed[node.Id] = ck.hasClaimed[node.Id] || claimsAddress(node)
			ck.mayCount = ck.mayCount || slices.Contains(node.KnownSubnets, world.ClaimedAddress)
		}
	})
	on(w, func(e world.EntryApplied) { ck.onEntry(w, e.Changes) })

	on(w, func(e world.TableApplied) {
		if !ck.mayCount && !ck.hasClaimed[e.Machine.ID] && e.Machine.Table.Plan.Nodes.Has(claimedAddress) {
			w.FailRun(needsAcceptance, "%s closes %s to its guests", e.Machine.Name, claimedAddress)
		}
	})
}

func (ck *claimsChecker) onEntry(w *env, entry []cluster.Change) {
	for _, id := range w.Newest.ChangedNodes {
		node := w.Newest.Nodes[id]
		if claimsAddress(node) {
			ck.hasClaimed[id] = true
			cmd, resp := w.requestOf(entry)
			isAccepted := slices.Contains(cmd.GetAcceptAddresses().GetAddresses(), world.ClaimedAddress) && resp.Error == nil
			isTrusted := !ck.hasReported[id] || len(w.Newest.Nodes) == 1
			ck.mayCount = ck.mayCount || isAccepted || isTrusted
		}
		ck.hasReported[id] = len(node.GetHost().GetNetwork().GetAddresses()) > 0
	}
}

// countsClaimedAddress reports whether all hosts must close world.ClaimedAddress.
func countsClaimedAddress(state *cluster.State) bool {
	for node := range state.Nodes {
		if claimsAddress(node) && !node.Lost && slices.Contains(node.KnownSubnets, world.ClaimedAddress) {
			return true
		}
	}
	return false
}
