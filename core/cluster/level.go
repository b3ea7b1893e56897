package cluster

import (
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// Level is the highest Settings.level that this code supports. Raise it with every change to Apply's
// behaviour, and keep the old behaviour for lower levels. In a rolling upgrade, binaries of two
// levels apply the same entries.
const Level = 1

// setNodeLevel records the level that a node supports.
func (s *State) setNodeLevel(e *entry, op *logv1.LevelOp) *logv1.Response {
	old := s.Node(op.NodeId)
	if old == nil || old.Level == op.Level {
		return nil
	}
	n := clone(old)
	n.Level, n.Revision = op.Level, e.index
	s.putRecord(nodeKey(n.Id), n)
	s.raiseLevel(e)
	return nodeResponse(n)
}

// raiseLevel raises the cluster's level to the highest that all members support. The level never
// falls: a node that is downgraded later stops applying entries.
func (s *State) raiseLevel(e *entry) {
	least := ^uint32(0)
	s.Nodes(func(n *logv1.Node) bool {
		if n.Level < least && !isRemnant(n) {
			least = n.Level
		}
		return true
	})
	if least == ^uint32(0) || least <= s.meta.Settings.GetLevel() {
		return
	}
	s.meta.Settings = clone(s.meta.Settings)
	s.meta.Settings.Level = least
	s.addEvent(e, "LevelRaised", "", "", text.LevelRaised.With(least))
}
