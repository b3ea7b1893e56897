package check

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/newest"
)

const keysUnknown = "an evicted server does not get the new keys"

// onEviction follows the eviction of the node in a response. A server has seen all tokens.
func (ck *accessChecker) onEviction(n *newest.State, node *logv1.Node) {
	if node.GetServer() != logv1.ServerState_SERVER_STATE_UNSPECIFIED {
		ck.evicted, ck.evictedAt = node.Id, n.Index
		clear(ck.tokens)
	}
}

// checkNewKeys checks keys that the cluster has accepted.
func (ck *accessChecker) checkNewKeys(w *env, n *newest.State, keys *logv1.Authority) {
	if keys.Revision < ck.evictedAt || slices.Contains(n.Meta.Voters, ck.evicted) || slices.Contains(n.Meta.Learners, ck.evicted) {
		w.FailRun(keysUnknown, "keys from revision %d are accepted, and the node %d was evicted at %d", keys.Revision, ck.evicted, ck.evictedAt)
	}
}
