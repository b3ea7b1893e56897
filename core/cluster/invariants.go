package cluster

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/lifecycle"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The leader checks each decision against the invariants of the protocols, above all those that protect the first two
// promises: never two instances, and no lost disk. The checks restate the rules without the code that has made the decision.
//
// Each invariant is about one write, and not about the whole state. An old violation therefore refuses nothing. That
// matters because a refused fence is an outage.

// findViolation returns the bug for the first change of a decision that violates an invariant, or nil.
// s has installed the decision.
func (s *State) findViolation(cmd *logv1.Command, changes []Change) *logv1.Bug {
	volumes := map[string]*logv1.ClusterVolume{}
	for _, change := range changes {
		cause := ""
		switch old := change.previous.(type) {
		case *logv1.VM:
			next, _ := change.Record.(*logv1.VM)
			cause = s.placementViolation(cmd, changes, old, next)
		case *logv1.Node:
			next, _ := change.Record.(*logv1.Node)
			cause = epochViolation(old, next)
		case *logv1.ClusterVolume:
			cause = cmp.Or(s.volumeViolation(old), s.diskKindViolation(old))
		}
		cause = cmp.Or(cause, s.leaseViolation(cmd, changes, change), s.requestViolation(cmd, change), s.restoreViolation(cmd, change))
		cause = cmp.Or(cause, transitionViolation(change, volumes))
		cause = cmp.Or(cause, s.replicationViolation(cmd, change), s.moveViolation(cmd, change))

		switch {
		case cause == "":
		case change.task.kind != "":
			return change.task.bug(cause)
		default:
			return &logv1.Bug{Task: operationOf(cmd), Cause: cause}
		}
	}
	return nil
}

// placementViolation requires that a VM loses a host only by that host's acknowledgement or by a fence, and that only a
// switch lets the other end of a migration run. next may be nil.
func (s *State) placementViolation(cmd *logv1.Command, changes []Change, old, next *logv1.VM) string {
	if next.GetUid() != old.Uid {
		next = nil
	}

	remaining := sidesOf(next)
	for _, side := range sidesOf(old) {
		placed := side.p
		if placed == nil || placed.NodeId == remaining[0].p.GetNodeId() || placed.NodeId == remaining[1].p.GetNodeId() {
			continue
		}
		if !acknowledgesRemoval(cmd.GetHostReport(), placed.NodeId, old.Uid) && !s.hasOutlasted(changes, placed) {
			return fmt.Sprintf("%s would be released from %s without an acknowledgement or a fence", old.Name, placed.Node)
		}
	}

	hasOtherHost := old.Placement != nil && next.GetPlacement() != nil && old.Placement.NodeId != next.Placement.NodeId
	if hasOtherHost && cmd.GetSwitchover() == nil {
		return fmt.Sprintf("%s would move from %s to %s without a switch", old.Name, old.Placement.Node, next.Placement.Node)
	}
	return ""
}

// acknowledgesRemoval reports whether a report, which may be nil, states that a host has removed a VM.
func acknowledgesRemoval(report *logv1.HostReportOp, node uint64, uid string) bool {
	isRemoval := func(o *logv1.Observation) bool { return o.Uid == uid && o.Removed }
	return report.GetNodeId() == node && slices.ContainsFunc(report.GetObservations(), isRemoval)
}

// hasOutlasted reports whether the host of a placement has a fence that outlasts the placement's lease.
func (s *State) hasOutlasted(changes []Change, placed *logv1.Placement) bool {
	state := s.Node(placed.NodeId).GetHost().GetEpochState()

	// A lost host is deleted with its last VM, so only the changes still show its fence.
	if s.Node(placed.NodeId).GetHost() == nil {
		for _, change := range changes {
			if old, isNode := change.previous.(*logv1.Node); isNode && old.Id == placed.NodeId {
				state = max(state, old.Host.GetEpochState())
			}
		}
	}

	switch placed.Lease {
	case logv1.LeaseClass_LEASE_CLASS_SHORT:
		return state >= logv1.EpochState_EPOCH_STATE_FENCED
	case logv1.LeaseClass_LEASE_CLASS_LONG:
		return state >= logv1.EpochState_EPOCH_STATE_FENCED_LONG
	}
	return state >= logv1.EpochState_EPOCH_STATE_OFF
}

// epochViolation requires that a fenced epoch stays fenced. Otherwise its suspended instances would get a lease again. next may be nil.
func epochViolation(old, next *logv1.Node) string {
	wasFenced := old.Host.GetEpochState() >= logv1.EpochState_EPOCH_STATE_FENCED
	isActive := next.GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
	if wasFenced && isActive && next.Host.Epoch <= old.Host.Epoch {
		return fmt.Sprintf("the fenced epoch %d of %s would get leases again", next.Host.Epoch, old.Name)
	}
	return ""
}

// volumeViolation requires that no volume is deleted while a VM holds it.
func (s *State) volumeViolation(old *logv1.ClusterVolume) string {
	// The uid counts, because a replaced disk is stored again under another name.
	newest := s.VolumeByUID(old.Uid)
	isNewlyDeleted := !old.IsDeleting() && (newest == nil || newest.IsDeleting())
	if isNewlyDeleted {
		for user := range s.VolumeUses(old.Uid) {
			if !user.Deleting {
				return fmt.Sprintf("the volume %s would be deleted, although %s uses it", old.Name, user.Name)
			}
		}
	}
	return ""
}

// diskKindViolation requires that a persistent disk stays so and is not replaced after the loss of its host, and that an
// ephemeral disk gets no copies.
func (s *State) diskKindViolation(old *logv1.ClusterVolume) string {
	newest := s.VolumeByUID(old.Uid)
	if newest == nil || old.Owner == "" { // a staged volume gets its kind together with its owner
		return ""
	}

	getsCopies := old.Replication == nil && newest.Replication != nil
	isNewlyReplaced := !isKeptAside(old) && isKeptAside(newest)
	switch {
	case newest.Ephemeral && !old.Ephemeral:
		return fmt.Sprintf("the persistent disk %s would become ephemeral", old.Name)
	case newest.Ephemeral && getsCopies:
		return fmt.Sprintf("the ephemeral disk %s would get copies", old.Name)
	case !old.Ephemeral && isNewlyReplaced:
		return fmt.Sprintf("the persistent disk %s would be replaced", old.Name)
	}
	return ""
}

// transitionViolation checks the write of a volume against its life cycle. A renamed volume is deleted and stored
// again, so byUID collects the earlier records of one decision.
func transitionViolation(change Change, byUID map[string]*logv1.ClusterVolume) string {
	previous, next := versionsAs[*logv1.ClusterVolume](change.previous, change.Record)
	if previous != nil {
		byUID[previous.Uid] = previous
	}
	if next == nil {
		return ""
	}

	// A located volume takes the uid of the file that was chosen.
	old := byUID[next.Uid]
	if previous.GetLocating() != nil && next.IsCreated() {
		old = previous
	}
	if err := lifecycle.Check(old, next); err != nil {
		return err.Error()
	}
	return ""
}
