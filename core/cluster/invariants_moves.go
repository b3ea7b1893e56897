package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/copies"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file asserts the cluster's part of the invariants of moves. The head of migrate.go numbers them.

// moveCourses has the orders in which a move can pass through its states. A move may skip a state.
var moveCourses = [][]logv1.MigrationState{
	{
		logv1.MigrationState_MIGRATION_STATE_PREPARING,
		logv1.MigrationState_MIGRATION_STATE_SENDING,
		logv1.MigrationState_MIGRATION_STATE_HANDED_OVER,
		logv1.MigrationState_MIGRATION_STATE_SWITCHED,
		logv1.MigrationState_MIGRATION_STATE_DONE,
	},
	{
		logv1.MigrationState_MIGRATION_STATE_PREPARING,
		logv1.MigrationState_MIGRATION_STATE_SENDING,
		logv1.MigrationState_MIGRATION_STATE_HANDED_OVER,
		logv1.MigrationState_MIGRATION_STATE_CANCELLING,
		logv1.MigrationState_MIGRATION_STATE_FAILED,
	},
	{logv1.MigrationState_MIGRATION_STATE_LEAVING, logv1.MigrationState_MIGRATION_STATE_DONE},
	{logv1.MigrationState_MIGRATION_STATE_LEAVING, logv1.MigrationState_MIGRATION_STATE_FAILED},
}

// moveViolation returns how one write of a VM or a volume violates an invariant, or "". s has installed the decision.
func (s *State) moveViolation(cmd *logv1.Command, change Change) string {
	oldVolume, nextVolume := versionsAs[*logv1.ClusterVolume](change.previous, change.Record)
	if oldVolume != nil && nextVolume.GetUid() == oldVolume.Uid {
		return oldCopyViolation(cmd.GetHostReport().GetNodeId(), oldVolume, nextVolume)
	}

	old, next := versionsAs[*logv1.VM](change.previous, change.Record)
	if old == nil || next.GetUid() != old.Uid {
		return ""
	}

	hasOtherHost := old.Placement != nil && next.Placement != nil && old.Placement.NodeId != next.Placement.NodeId
	if hasOtherHost {
		return s.switchViolation(old, next)
	}
	return courseViolation(old, next)
}

// switchViolation asserts invariants 2 and 4 for a write that gives the right to run to another host.
func (s *State) switchViolation(old, next *logv1.VM) string {
	move := old.Migration
	source := old.Placement
	target := next.Placement

	switch {
	case move.GetOther().GetNodeId() != target.NodeId:
		return fmt.Sprintf("%s would switch to %s, which is not the target of its move", old.Name, target.Node)
	case move.State != logv1.MigrationState_MIGRATION_STATE_HANDED_OVER:
		return fmt.Sprintf("%s would switch to %s before %s has handed it over", old.Name, target.Node, source.Node)
	case !move.Loaded:
		return fmt.Sprintf("%s would switch to %s before that host has loaded it", old.Name, target.Node)
	}

	for _, volume := range s.HeldVolumes(old) {
		if volume.NodeId == source.NodeId {
			return fmt.Sprintf("%s would switch to %s, and leave the volume %s on %s", old.Name, target.Node, volume.Name, source.Node)
		}
	}
	return ""
}

// courseViolation asserts invariant 6: a move never returns to an earlier state.
func courseViolation(old, next *logv1.VM) string {
	from := old.Migration.GetState()
	to := next.Migration.GetState()
	isSameMove := old.Migration != nil && next.Migration != nil && old.Migration.Id == next.Migration.Id
	if !isSameMove || from == to {
		return ""
	}

	for _, course := range moveCourses {
		position := slices.Index(course, from)
		if position >= 0 && slices.Contains(course[position:], to) {
			return ""
		}
	}
	return fmt.Sprintf("the move of %s would go from %v to %v", old.Name, from, to)
}

// oldCopyViolation asserts invariant 5. reporter is the host whose report is being decided, or 0.
func oldCopyViolation(reporter uint64, old, next *logv1.ClusterVolume) string {
	if next.IsDeleting() || reporter == old.NodeId {
		return ""
	}

	for _, left := range old.Copies {
		if left.IsOld() && copies.On(next, left.NodeId).IsRemoving() {
			return fmt.Sprintf("the file that %s has left on node %d would be deleted before %s has confirmed its own", old.Name, left.NodeId, old.Node)
		}
	}
	return ""
}
