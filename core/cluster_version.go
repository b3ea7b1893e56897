package core

import (
	"fmt"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A cluster is upgraded node by node. Every message carries the highest cluster version that its sender
// supports, and the leader records changes in the state. Apply raises the cluster version when a request first needs
// it, if all members support it. Until then, newer binaries write only what older ones can read. They may decide differently at any time.

// ErrBehind means that the server's binary does not support the cluster version. The server stops
// installing entries, because it could misread their records, or drop parts of them as the leader.
var ErrBehind = cluster.ErrBehind

// checkClusterVersion returns an error that wraps ErrBehind if this binary does not support the cluster version of a state.
func (s *server) checkClusterVersion(state *cluster.State) error {
	if version := state.Settings().GetClusterVersion(); version > s.cfg.MaxClusterVersion {
		why := fmt.Sprintf("the cluster version is %d, and this version of Blixard supports only %d", version, s.cfg.MaxClusterVersion)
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
