package core

import (
	"fmt"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A cluster is upgraded node by node. Every message carries the highest cluster version that its sender
// supports, and the leader records changes in the state. An admin raises the cluster version once all
// members support it. Until then, newer binaries write only what older ones can read. They may decide differently at any time.

// ErrBehind means that the node's binary does not support the cluster version. The node stops, because a server could
// misread records or drop parts of them as the leader, and a host would ignore the new fields of its VMs.
var ErrBehind = cluster.ErrBehind

// checkClusterVersion returns an error that wraps ErrBehind if this binary does not support the cluster version in some settings, which may be nil.
func (n *Node) checkClusterVersion(settings *logv1.Settings) error {
	if version := settings.GetClusterVersion(); version > n.cfg.MaxClusterVersion {
		why := fmt.Sprintf("the cluster version is %d, and this version of Blixard supports only %d", version, n.cfg.MaxClusterVersion)
		return &cluster.BehindError{Why: why}
	}
	return nil
}

// recordMaxClusterVersion proposes the maximum cluster version that a node supports, if the state has another one.
func (l *leader) recordMaxClusterVersion(id uint64, version uint32) {
	node := l.state.Node(id)
	if node == nil || version == 0 || node.MaxClusterVersion == version {
		return
	}
	if proposedAt := l.versionProposedAt[id]; proposedAt != 0 && !l.mayProposeAgain(proposedAt) {
		return
	}

	l.versionProposedAt[id] = l.now.Boot
	l.propose(&logv1.Command{Op: &logv1.Command_MaxClusterVersion{MaxClusterVersion: &logv1.MaxClusterVersionOp{NodeId: id, MaxClusterVersion: version}}})
}
