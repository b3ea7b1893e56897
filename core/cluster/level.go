package cluster

import (
	"errors"
	"math"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Level is the highest Settings.level that this code supports.
const Level = record.Level

// ErrBehind means that a state requires a newer program.
var ErrBehind = errors.New("this version of Blixard is older than the cluster")

// BehindError is ErrBehind with the part of the state that this version does not support.
type BehindError struct{ Why string }

func (e *BehindError) Error() string { return ErrBehind.Error() + ": " + e.Why }
func (e *BehindError) Unwrap() error { return ErrBehind }

// setNodeLevel records the level that a node supports.
func (tx *tx) setNodeLevel(op *logv1.LevelOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	if old == nil || old.Level == op.Level {
		return nil
	}

	n := clone(old)
	n.Level = op.Level
	n.Revision = tx.index
	tx.putRecord(nodeKey(n.Id), n)
	tx.raiseLevel()
	return nodeResponse(n)
}

// raiseLevel raises the cluster's level to the highest that all members support. The level never
// falls: a node that is downgraded later stops applying entries.
func (tx *tx) raiseLevel() {
	// Usually a member is at the cluster's level, and the index finds it without a scan of all nodes.
	current := tx.meta.Settings.GetLevel()
	for n := range Find[*logv1.Node](tx.State, "", index.AtLevel(current)) {
		if limitsLevel(n) {
			return
		}
	}

	const noMember = math.MaxUint32
	least := uint32(noMember)
	tx.Nodes(func(n *logv1.Node) bool {
		if n.Level < least && limitsLevel(n) {
			least = n.Level
		}
		return least > current // otherwise the level can't rise, and the scan ends
	})
	if least == noMember || least <= current {
		return
	}

	tx.meta.Settings = clone(tx.meta.Settings)
	tx.meta.Settings.Level = least
	tx.addEvent(vocab.EventLevelRaised, "", "", text.LevelRaised.With(least))
}

// limitsLevel reports whether the cluster must stay at a level that a node supports.
func limitsLevel(n *logv1.Node) bool {
	return !isRemnant(n)
}
