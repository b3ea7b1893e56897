package core

import (
	"slices"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/mark"
)

// This file processes the Grants that a host receives. Grants may be lost, repeated or reordered, so each
// kind of desired state has a revision, and the host takes only newer ones.

// handleGrant processes the answer to a heartbeat, or a push of assignments (nonce 0).
func (h *host) handleGrant(from uint64, grant *logv1.Grant) {
	// The Grant of an earlier boot would give this boot an epoch that it does not own.
	if grant.NodeId != h.id.ID || grant.BootId != h.cfg.BootID {
		mark.Reach("leases: a Grant for an earlier boot arrives")
		return
	}

	if h.removed {
		mark.Reach("leases: a Grant arrives after the removal of its host")
		return
	}

	if grant.Nonce == 0 {
		h.handlePush(grant)
	} else {
		h.handleAnswer(from, grant)
	}
}

// handlePush takes the changes that the leader has sent without a heartbeat. A push neither begins an epoch nor
// extends a lease, because no round has confirmed its sender.
func (h *host) handlePush(push *logv1.Grant) {
	if h.epoch == 0 || push.Epoch != h.epoch {
		mark.ReachIf(h.epoch != 0, "leases: a push of another epoch arrives")
		return
	}

	h.takeNetworkPage(push)

	// The assignments must not overtake the roots. Otherwise the host could remove a VM, and with it the only root of
	// a system that the list would have kept.
	if push.RootRevision > h.rootRevision {
		h.needsGrant = true
		return
	}

	if push.To != 0 { // a push may have only a page
		h.takeAssignments(push)

		// Only a Grant begins the longer lease of these assignments, and a daemon is waiting for it.
		if h.isRestarting() && h.awaitsLongerLease() {
			h.needsGrant = true
		}
	}

	// Ask for the snapshot list and desired volumes instead of trusting a push. A push meant for the
	// previous daemon can arrive after its desired state was reconciled, reverted and forgotten.
	if push.SnapshotRevision > h.snapshotRevision || push.VolumeRevision > h.volumeRevision {
		h.needsGrant = true
	}
}

// handleAnswer processes the answer to a heartbeat, which may be a refusal.
func (h *host) handleAnswer(from uint64, grant *logv1.Grant) {
	// A lease is measured from when the heartbeat was sent, so an answer is useless without that time.
	sentAt, isPending := h.pendingHeartbeats[grant.Nonce]
	if !isPending {
		return
	}
	delete(h.pendingHeartbeats, grant.Nonce)

	if grant.Removed {
		h.removed = true
		h.planAll()
		return
	}

	h.updateServers(from, grant)
	h.lastAnswer = lastAnswer{
		refused:      !grant.Granted,
		refusal:      grant.Refusal,
		lastAnswerAt: h.now.Boot,
		promoted:     grant.Promoted,
	}
	if !grant.Granted {
		return
	}

	// A delayed Grant must not take the host back to an epoch that has ended.
	if grant.Epoch == 0 || grant.Epoch < h.epoch {
		mark.Reach("leases: a Grant of an ended epoch arrives")
		return
	}
	h.acceptGrant(grant, sentAt)
}

// acceptGrant takes the epoch, the desired state and the leases of a Grant. sentAt is the send time of its heartbeat.
func (h *host) acceptGrant(grant *logv1.Grant, sentAt int64) {
	isRenewal := h.hasAssignments && grant.Epoch == h.epoch
	isOvertaken := isRenewal && sentAt < h.grantedHeartbeatAt
	mark.ReachIf(isOvertaken, "leases: a Grant arrives after a later one")
	if isRenewal {
		h.countRenewal()
	}

	h.lastGrantAt = h.now.Boot
	h.factsRecorded = h.factsRecorded || grant.FactsRecorded
	if grant.Epoch > h.epoch {
		h.enterEpoch(grant.Epoch)
	}
	if sentAt >= h.grantedHeartbeatAt {
		h.grantedHeartbeatAt = sentAt
		h.grantedTime = access.LeaderTime{Term: grant.Term, Logged: grant.LoggedTime}
		h.grantedCAHash = grant.CaHash
		h.takeQuorumStops(grant)
	}

	h.takeShutdown(grant)
	h.takeNetworkPage(grant)
	h.takeDesiredVolumes(grant)
	h.takeDesiredRoots(grant)
	h.takeAssignments(grant)
	h.takeWithdrawn(grant, sentAt)
	h.takeSnapshotList(grant)
	h.takeMachineProbes(grant)

	// An overtaken Grant extends nothing, and its settings could bring back a lease length that is about to expire.
	if !isOvertaken {
		wasLapsed := h.isLapsed()
		h.settings = grant.Settings
		h.extendLeases(sentAt)

		// The leader may have marked the host for its lack of a lease.
		if wasLapsed && !h.isLapsed() {
			h.hasUnsent = true
		}
	}

	h.takeDependencyStatuses(grant, sentAt)

	// A renewal matters only to the VMs that have waited for a lease.
	if isRenewal {
		h.planMatching((*vmm.Unit).Starved)
	} else {
		h.planAll()
	}
}

// updateServers takes the leader hint and the list of servers from an answer. After a redirect, the host
// asks the new leader without delay.
func (h *host) updateServers(from uint64, grant *logv1.Grant) {
	namesNewLeader := grant.LeaderId != 0 && grant.LeaderId != h.leaderHint
	isRefusedByOther := !grant.Granted && from != grant.LeaderId
	if namesNewLeader && isRefusedByOther {
		h.needsGrant = true
	}
	h.leaderHint = grant.LeaderId

	if len(grant.Servers) > 0 {
		h.saveServers(grant.Servers, grant.ServersRevision)
	}
}

// enterEpoch discards the leases, observations and revisions of the previous epoch. A restarted daemon
// enters its old epoch again.
func (h *host) enterEpoch(epoch uint64) {
	h.epoch = epoch
	h.planContext.Host = h.shimIdentity()

	// The leader sends the full lists for a new epoch.
	h.assignmentRevision = 0
	h.hasAssignments = false
	h.snapshotRevision = 0

	// The host reports everything again.
	clear(h.observations)
	h.ackedSequence = 0
	h.ackedVolumeSequence = 0
	h.appliedSnapshotRevision = 0
	h.missingSnapshots = nil

	// The leases of another epoch have ended with it.
	clear(h.leaseDeadlines)
	h.adoptLeasePages()

	// Only a heartbeat of the epoch records the report about the network, and VMs wait for that.
	if h.network.report != nil {
		h.needsGrant = true
	}
}

// takeAssignments applies the assignments in a Grant, if they are a current full list or a delta from the
// host's revision. Stale ones are ignored.
func (h *host) takeAssignments(grant *logv1.Grant) {
	h.ackedSequence = max(h.ackedSequence, grant.Sequence)
	h.ackedVolumeSequence = max(h.ackedVolumeSequence, grant.VolumeSequence)

	// A push may replace the list, but only an answer brings the first list of an epoch.
	isCurrentList := grant.From == 0 && grant.To >= h.assignmentRevision
	mayReplaceList := grant.Granted || h.hasAssignments

	// The revision of a delta must match, because an older delta could undo newer assignments.
	isNextDelta := grant.From != 0 && grant.From == h.assignmentRevision

	switch {
	case isCurrentList && mayReplaceList:
		h.compareAssignments(grant)
		h.replaceAssignments(grant.Assignments)
	case isNextDelta && h.hasAssignments:
		for _, assignment := range grant.Assignments {
			h.ensureUnit(assignment.Uid).Want = assignment
		}
	case grant.From > h.assignmentRevision:
		h.needsGrant = true // a delta was lost
		return
	default:
		mark.ReachIf(grant.From != 0 && grant.To < h.assignmentRevision, "vms: an outdated delta of assignments arrives")
		mark.ReachIf(grant.From == 0 && !isCurrentList, "vms: an outdated list of assignments arrives")
		return
	}

	h.assignmentRevision = grant.To
	h.hasAssignments = true
	for _, assignment := range grant.Assignments {
		h.planVM(assignment.Uid)
	}
	h.dropRemovedUnits()
}

// compareAssignments notes a full list of assignments, and whether the deltas have led to other ones.
func (h *host) compareAssignments(grant *logv1.Grant) {
	h.listedAt = access.LeaderTime{Term: grant.Term, Logged: grant.LoggedTime}
	if !h.hasAssignments {
		return
	}

	var differing []string
	isListed := map[string]bool{}
	for _, assignment := range grant.Assignments {
		isListed[assignment.Uid] = true
		if assignment.Revision <= h.assignmentRevision && !h.hasAssignment(assignment) {
			differing = append(differing, assignment.Uid)
		}
	}

	// The list drops a VM only after this host has acknowledged its removal.
	// any order: only the number and the minimum are used
	for uid, unit := range h.units {
		if unit.Want != nil && !unit.Want.Remove && !isListed[uid] {
			differing = append(differing, uid)
		}
	}

	if len(differing) > 0 {
		h.correction = &logv1.Correction{LoggedTime: grant.LoggedTime, Vms: uint32(len(differing)), Uid: slices.Min(differing)}
		h.hasUnsent = true
	}
}

// hasAssignment reports whether this host has the desired state of an assignment. It forgets a removal that is complete.
func (h *host) hasAssignment(assignment *logv1.Assignment) bool {
	unit := h.units[assignment.Uid]
	if unit == nil || unit.Want == nil {
		return assignment.Remove
	}
	return record.SameAssignment(h.id.ID, unit.Want, assignment)
}

// replaceAssignments replaces all of the host's assignments with list.
func (h *host) replaceAssignments(list []*logv1.Assignment) {
	// any order: units are independent
	for _, unit := range h.units {
		unit.Want = nil
	}
	for _, assignment := range list {
		h.ensureUnit(assignment.Uid).Want = assignment
	}

	if h.hasInventory {
		h.planAll()
	}
}

// dropRemovedUnits drops the units whose removal the cluster has acknowledged.
func (h *host) dropRemovedUnits() {
	// any order: units are independent
	for uid, unit := range h.units {
		observation := h.observations[uid]
		isAcknowledged := observation.GetRemoved() && observation.Sequence <= h.ackedSequence
		if unit.Removed() && isAcknowledged {
			delete(h.units, uid)
			delete(h.observations, uid)
		}
	}
}

// takeDesiredRoots passes a newer list of store paths to keep to the executor.
func (h *host) takeDesiredRoots(grant *logv1.Grant) {
	if grant.RootRevision <= h.rootRevision { // a late Grant may omit its list
		return
	}

	h.rootRevision = grant.RootRevision
	h.out.Actions = append(h.out.Actions, vmm.Action{
		ID:       h.nextActionID(),
		Verb:     vmm.ReconcileRoots,
		Host:     h.shimIdentity(),
		Roots:    grant.Roots,
		Revision: grant.RootRevision,
	})
}

// takeDesiredVolumes passes newer desired volumes to the executor. The Grant must be an answer and not a push: see
// handlePush.
func (h *host) takeDesiredVolumes(grant *logv1.Grant) {
	if grant.VolumeRevision <= h.volumeRevision {
		mark.ReachIf(grant.VolumeRevision != 0 && grant.VolumeRevision < h.volumeRevision, "volumes: an outdated desired state arrives at a host")
		return
	}

	h.volumeRevision = grant.VolumeRevision
	h.diskTester.SetDesired(h.now.Boot, grant.Volumes)
	h.out.Actions = append(h.out.Actions, vmm.Action{
		ID:       h.nextActionID(),
		Verb:     vmm.ReconcileVolumes,
		Host:     h.shimIdentity(),
		Volumes:  grant.Volumes,
		Revision: grant.VolumeRevision,
	})
}

// takeSnapshotList passes a newer list of snapshots to keep to the executor.
func (h *host) takeSnapshotList(grant *logv1.Grant) {
	if grant.SnapshotRevision <= h.snapshotRevision {
		return
	}

	// The assignments must be as new as the list, because older ones could still request a snapshot that the list has dropped.
	if !h.hasAssignments || h.assignmentRevision < grant.To {
		mark.Reach("snapshots: a list to keep is newer than the host's assignments")
		return
	}

	h.snapshotRevision = grant.SnapshotRevision
	h.out.Actions = append(h.out.Actions, vmm.Action{
		ID:   h.nextActionID(),
		Verb: vmm.KeepSnapshots,
		Host: h.shimIdentity(),
		Keep: &vmm.KeepList{
			Generation: h.id.Generation,
			Revision:   grant.SnapshotRevision,
			UIDs:       grant.Snapshots,
			Known:      grant.Known,
		},
	})
}

// takeMachineProbes lets the executor find out whether the machines of silent hosts still answer.
func (h *host) takeMachineProbes(grant *logv1.Grant) {
	if len(grant.Probes) > 0 {
		h.out.Actions = append(h.out.Actions, vmm.Action{ID: h.nextActionID(), Verb: vmm.ProbeMachines, Host: h.shimIdentity(), MachineProbes: grant.Probes})
	}
}
