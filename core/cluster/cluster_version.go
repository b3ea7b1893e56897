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

// MaxClusterVersion is the highest Settings.cluster_version that this code supports.
const MaxClusterVersion = record.MaxClusterVersion

// ErrBehind means that a state requires a newer program.
var ErrBehind = errors.New("this version of Blixard is older than the cluster")

// BehindError is ErrBehind with the part of the state that this version does not support.
type BehindError struct{ Why string }

func (e *BehindError) Error() string { return ErrBehind.Error() + ": " + e.Why }
func (e *BehindError) Unwrap() error { return ErrBehind }

// setMaxClusterVersion records the maximum cluster version that a node supports.
func (tx *tx) setMaxClusterVersion(op *logv1.MaxClusterVersionOp) *logv1.Response {
	old := tx.Node(op.NodeId)
	if old == nil || old.MaxClusterVersion == op.MaxClusterVersion {
		return nil
	}

	n := clone(old)
	n.MaxClusterVersion = op.MaxClusterVersion
	n.Revision = tx.index
	tx.putRecord(nodeKey(n.Id), n)
	tx.raiseClusterVersion()
	return nodeResponse(n)
}

// raiseClusterVersion raises the cluster version to the highest that all members support. The version never
// falls: a node that is downgraded later stops applying entries.
func (tx *tx) raiseClusterVersion() {
	// Usually a member is at the cluster version, and the index finds it without a scan of all nodes.
	current := tx.meta.Settings.GetClusterVersion()
	for n := range Find[*logv1.Node](tx.State, "", index.WithMaxClusterVersion(current)) {
		if limitsClusterVersion(n) {
			return
		}
	}

	const noMember = math.MaxUint32
	least := uint32(noMember)
	tx.Nodes(func(n *logv1.Node) bool {
		if n.MaxClusterVersion < least && limitsClusterVersion(n) {
			least = n.MaxClusterVersion
		}
		return least > current // otherwise the version can't rise, and the scan ends
	})
	if least == noMember || least <= current {
		return
	}

	tx.meta.Settings = clone(tx.meta.Settings)
	tx.meta.Settings.ClusterVersion = least
	tx.addEvent(vocab.EventClusterVersionRaised, "", "", text.ClusterVersionRaised.With(least))
}

// limitsClusterVersion reports whether the cluster must stay at a cluster version that a node supports.
func limitsClusterVersion(n *logv1.Node) bool {
	return !isRemnant(n)
}
