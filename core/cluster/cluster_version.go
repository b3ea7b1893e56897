package cluster

import (
	"errors"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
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
	return nodeResponse(n)
}

// raiseClusterVersion raises the cluster to a version, or returns a refusal if a member does not support it. Only an
// admin's change of the settings calls it, and must not be refused afterwards.
//
// Invariant: the state has only formats of its cluster version, and that version never falls. Suppose that n1, n2 and n3
// have all been upgraded to a release with version 2. The cluster is still at version 1, and refuses each request with a
// field of version 2, so each node can return to the old release. If n3 has gone back when the admin raises the version,
// that request is refused. If n3 goes back later, it stops at that entry, and never drops a field.
func (tx *tx) raiseClusterVersion(version uint32) *logv1.Response {
	if version <= tx.meta.Settings.GetClusterVersion() {
		return nil
	}
	if n := tx.MemberBelow(version); n != nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ClusterVersionUnsupported, version, n.Name, n.MaxClusterVersion)
	}

	tx.meta.Settings = clone(tx.meta.Settings)
	tx.meta.Settings.ClusterVersion = version
	tx.addEvent(vocab.EventClusterVersionRaised, "", "", text.ClusterVersionRaised.With(version))
	return nil
}

// MemberBelow returns a member that does not support a cluster version, or nil if the cluster can rise to it.
func (s *State) MemberBelow(version uint32) *logv1.Node {
	for n := range s.Nodes {
		if n.MaxClusterVersion < version && !isRemnant(n) {
			return n
		}
	}
	return nil
}

// checkClusterVersion refuses a request with a field or a value that the cluster can't store at its present version.
func (s *State) checkClusterVersion(cmd *logv1.Command) *logv1.Response {
	version := s.meta.Settings.GetClusterVersion()
	if cmd.RequestId == "" || version >= MaxClusterVersion {
		return nil
	}

	field, needed := logv1.FindNewerField(cmd, max(version, 1)) // a cluster that is being created has no version yet
	if needed == 0 {
		return nil
	}
	mark.Reach("upgrades: a request needs a newer cluster version")
	return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.FieldNeedsClusterVersion, field, needed, version)
}

// checkKnown refuses a request with an operation or a field of a newer release. Suppose that n2 is upgraded, accepts a VM
// with a new field, and forwards it to the older leader n1. Otherwise n1 would ignore the field, or store it although
// the cluster version is too low. The reports of newer hosts are not requests, and are never refused.
func checkKnown(cmd *logv1.Command) *logv1.Response {
	if cmd.RequestId == "" {
		return nil
	}
	if _, found := logv1.FindUnknownField(cmd); found {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RequestOfNewerRelease)
	}
	return nil
}
