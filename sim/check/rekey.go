package check

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/newest"
)

const keysUnknown = "an evicted server does not get the new keys"

// onEviction follows the eviction of a node. A server has seen all tokens.
func (ck *accessChecker) onEviction(n *newest.State, name string) {
	for _, id := range n.ChangedNodes {
		if node := n.Nodes[id]; node.GetLost() && node.Name == name && node.Server != logv1.ServerState_SERVER_STATE_UNSPECIFIED {
			ck.evicted, ck.evictedAt = id, n.Index
			clear(ck.tokens)
		}
	}
}

// checkNewKeys checks keys that the cluster has accepted.
func (ck *accessChecker) checkNewKeys(w *env, n *newest.State, keys *logv1.Authority) {
	if keys.Revision < ck.evictedAt || slices.Contains(n.Meta.Voters, ck.evicted) || slices.Contains(n.Meta.Learners, ck.evicted) {
		w.FailRun(keysUnknown, "keys from revision %d are accepted, and the node %d was evicted at %d", keys.Revision, ck.evicted, ck.evictedAt)
	}
}
