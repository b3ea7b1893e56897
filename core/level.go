package core

import (
	"fmt"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A cluster is upgraded node by node. Every message carries the highest level that its sender
// supports, and the leader records changes in the state. Apply raises the cluster's level once all
// members support it. Until then, newer binaries behave like older ones.

// ErrBehind means that the server's binary does not support the cluster's level. The server stops
// applying entries, because its state could diverge.
var ErrBehind = cluster.ErrBehind

// checkLevel returns an error that wraps ErrBehind if this binary does not support the level of a state.
func (s *server) checkLevel(state *cluster.State) error {
	if level := state.Settings().GetLevel(); level > s.cfg.Level {
		why := fmt.Sprintf("the cluster is at level %d, and this version of Blixard supports only %d", level, s.cfg.Level)
		return &cluster.BehindError{Why: why}
	}
	return nil
}

// recordLevel proposes the level that a node supports, if the state has another one.
func (l *leader) recordLevel(id uint64, level uint32) {
	node := l.state.Node(id)
	if node == nil || level == 0 || node.Level == level {
		return
	}
	if proposedAt := l.levelProposedAt[id]; proposedAt != 0 && !l.mayProposeAgain(proposedAt) {
		return
	}

	l.levelProposedAt[id] = l.now.Boot
	l.propose(&logv1.Command{Op: &logv1.Command_Level{Level: &logv1.LevelOp{NodeId: id, Level: level}}})
}
