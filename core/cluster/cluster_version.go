package cluster

import (
	"errors"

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
	return nodeResponse(n)
}

// requireClusterVersion is called by a decision that is about to store a format of a cluster version. It raises the
// cluster to that version, or returns a refusal if a member does not support it.
//
// Invariant: the state has only formats of its cluster version, and that version never falls. Suppose that n1, n2 and n3
// all run a release with version 2, and nobody has used its new field. The cluster is still at version 1, so each node can
// return to the old release. The first request that sets the field raises the version in the same entry. If n3 has
// gone back by then, the request is refused. If n3 goes back later, it stops at that entry, and never drops the field.
//
// The caller must not refuse the request afterwards, because the version would stay raised. A dry run calls only refuseUnsupportedVersion.
func (tx *tx) requireClusterVersion(version uint32) *logv1.Response {
	refusal := tx.refuseUnsupportedVersion(version)
	if refusal != nil || version <= tx.meta.Settings.GetClusterVersion() {
		return refusal
	}

	tx.meta.Settings = clone(tx.meta.Settings)
	tx.meta.Settings.ClusterVersion = version
	tx.addEvent(vocab.EventClusterVersionRaised, "", "", text.ClusterVersionRaised.With(version))
	return nil
}

// refuseUnsupportedVersion returns a refusal if the cluster is below a version, and can't rise to it.
func (s *State) refuseUnsupportedVersion(version uint32) *logv1.Response {
	if version <= s.meta.Settings.GetClusterVersion() {
		return nil
	}

	for n := range s.Nodes {
		if n.MaxClusterVersion < version && limitsClusterVersion(n) {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ClusterVersionUnsupported, version, n.Name, n.MaxClusterVersion)
		}
	}
	return nil
}

// checkKnown refuses a request with an operation or a field of a newer release. Suppose that n2 is upgraded, accepts a VM
// with a new field, and forwards it to the older leader n1. Otherwise n1 would ignore the field, or store it without
// raising the cluster version. The reports of newer hosts are not requests, and are never refused.
func checkKnown(cmd *logv1.Command) *logv1.Response {
	if cmd.RequestId == "" {
		return nil
	}
	if _, found := logv1.FindUnknownField(cmd); found {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.RequestOfNewerRelease)
	}
	return nil
}

// limitsClusterVersion reports whether the cluster must stay at a cluster version that a node supports.
func limitsClusterVersion(n *logv1.Node) bool {
	return !isRemnant(n)
}
