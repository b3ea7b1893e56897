package cluster

import (
	"bytes"
	"cmp"
	"fmt"

	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// This file asserts the cluster's part of the invariants of replication. The comment of package replica numbers them.

// replicationViolation returns how one write of a replicated volume violates an invariant, or "". s has installed the decision.
func (s *State) replicationViolation(cmd *logv1.Command, change Change) string {
	old, next := versionsAs[*logv1.ClusterVolume](change.previous, change.Record)
	if old.GetReplication() == nil || next.GetUid() != old.Uid {
		return ""
	}

	// One write can promote a mirror and end the replication, so next may have none.
	return cmp.Or(
		s.promotionViolation(old, next),
		sessionViolation(old, next),
		mirrorViolation(cmd.GetHostReport().GetNodeId(), old, next),
	)
}

// promotionViolation asserts invariants 4 and 5 for a write that makes a mirror the writer.
func (s *State) promotionViolation(old, next *logv1.ClusterVolume) string {
	promoted := copies.On(old, next.NodeId).GetMirror()
	if promoted == nil {
		return ""
	}

	isRecovery := old.Replication.RecoverFrom == next.NodeId
	if !promoted.IsInSync() && !isRecovery {
		return fmt.Sprintf("the out-of-sync copy of %s on %s would become the writer without a recovery", old.Name, next.Node)
	}
	if len(next.Replication.GetSessionKey()) > 0 {
		return fmt.Sprintf("the replication session of %s on %s would outlast the promotion of another copy", old.Name, old.Node)
	}

	// The same entry may have placed a VM on the old writer's host afterwards, and promoted that copy again.
	for user, isReadOnly := range s.VolumeUses(old.Uid) {
		placed := user.Placement
		hasStayed := placed.GetNodeId() == old.NodeId && placed.GetIncarnation().GetIndex() != s.Revision()
		mayWrite := !user.Deallocated && !isReadOnly
		if hasStayed && mayWrite {
			return fmt.Sprintf("the copy of %s on %s would become the writer, although %s may write the one on %s",
				old.Name, next.Node, user.Name, old.Node)
		}
	}
	return ""
}

// sessionViolation asserts invariant 5 for a write that begins a replication session.
func sessionViolation(old, next *logv1.ClusterVolume) string {
	key := next.Replication.GetSessionKey()
	beginsSession := len(key) > 0 && !bytes.Equal(key, old.Replication.SessionKey)
	if beginsSession && replica.CompareEpochs(next.Replication.Epoch, old.Replication.Epoch) <= 0 {
		return fmt.Sprintf("a new replication session of %s would not get a higher epoch", old.Name)
	}
	return ""
}

// mirrorViolation asserts invariants 3 and 6. reporter is the host whose report is being decided, or 0.
func mirrorViolation(reporter uint64, old, next *logv1.ClusterVolume) string {
	for _, nextCopy := range next.Copies {
		oldCopy := copies.On(old, nextCopy.NodeId)
		if oldCopy.GetMirror() == nil || oldCopy.CopyId != nextCopy.CopyId {
			continue
		}
		wasInSync := oldCopy.GetMirror().IsInSync()

		joins := !wasInSync && nextCopy.GetMirror().IsInSync()
		isFromSession := reporter == old.NodeId && len(old.Replication.SessionKey) > 0
		if joins && !isFromSession {
			return fmt.Sprintf("the copy of %s on node %d would be in sync without a proposal of the writer", old.Name, nextCopy.NodeId)
		}

		// A host reports that its file has vanished, or that another one is in its place.
		mayBeRemoved := next.IsDeleting() || reporter == nextCopy.NodeId
		if wasInSync && nextCopy.IsRemoving() && !mayBeRemoved {
			return fmt.Sprintf("the in-sync copy of %s on node %d would be deleted", old.Name, nextCopy.NodeId)
		}
	}
	return ""
}
