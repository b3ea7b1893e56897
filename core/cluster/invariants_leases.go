package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file asserts invariants 4, 5 and 7 of core/leases.go. invariants.go has the rules for all assertions.

// leaseViolation returns how one write of a decision violates an invariant of leases, or "".
func (s *State) leaseViolation(cmd *logv1.Command, changes []Change, change Change) string {
	if next, isVM := change.Record.(*logv1.VM); isVM {
		old, _ := change.previous.(*logv1.VM)
		return recordedLeaseViolation(cmd, old, next)
	}

	old, next := versionsAs[*logv1.Node](change.previous, change.Record)
	switch {
	case old.GetHost() == nil:
		return ""
	case isFencing(cmd, old, next):
		return s.fenceViolation(cmd.GetFence(), changes, old)
	case next.GetHost() != nil:
		return s.bootViolation(old, next.Host)
	}
	return ""
}

// bootViolation requires that an epoch keeps its boot, and that the next one does not begin while it is active.
func (s *State) bootViolation(old *logv1.Node, next *logv1.HostState) string {
	host := old.Host
	switch {
	case next.Epoch < host.Epoch:
		return fmt.Sprintf("%s would return from epoch %d to epoch %d", old.Name, host.Epoch, next.Epoch)
	case next.Epoch == host.Epoch && next.BootId != host.BootId:
		return fmt.Sprintf("epoch %d of %s would pass to another boot", host.Epoch, old.Name)
	case next.Epoch == host.Epoch || host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE:
		return ""
	}

	// No guest is left after a shutdown. A clone of the only voter is a cluster of its own, which no fence could stop.
	isOnlyVoter := slices.Equal(s.meta.Voters, []uint64{old.Id})
	if host.Shutdown.GetComplete() || isOnlyVoter {
		return ""
	}
	return fmt.Sprintf("epoch %d of %s would end without a fence or a shutdown", host.Epoch, old.Name)
}

// isFencing reports whether a write advances the epoch of a host to a further fence. next may be nil.
func isFencing(cmd *logv1.Command, old, next *logv1.Node) bool {
	// A fence that deletes a lost host must have waited, even if a bug has not stored the fence first.
	state := next.GetHost().GetEpochState()
	if next.GetHost() == nil && cmd.GetFence().GetNodeId() == old.Id {
		_, state = fenceTransition(cmd.GetFence(), old.Host.EpochState)
	}
	return state >= logv1.EpochState_EPOCH_STATE_FENCED && state > old.Host.EpochState
}

// fenceViolation requires that the leader of this term has waited for the leases that a fence ends, or that an operator
// has confirmed the machine as off. fence is nil if the decision has another command.
func (s *State) fenceViolation(fence *logv1.FenceOp, changes []Change, old *logv1.Node) string {
	isOfEpoch := fence.GetNodeId() == old.Id && fence.GetEpoch() == old.Host.Epoch
	if !isOfEpoch || fence.GetTerm() != s.meta.AppliedTerm {
		return fmt.Sprintf("epoch %d of %s would be fenced without a proposal of this leader", old.Host.Epoch, old.Name)
	}

	if fence.Off {
		if !old.Host.Off {
			return fmt.Sprintf("%s would be fenced as off without a confirmation", old.Name)
		}
		return ""
	}

	leaseMs := s.baseLeaseMs(fence.Long)
	if !old.Host.Shutdown.GetComplete() {
		leaseMs = max(leaseMs, longestFencedLeaseMs(fence, changes))
	}
	if fence.WaitedNs < record.FenceWindow(s.meta.Settings, leaseMs) {
		return fmt.Sprintf("%s would be fenced after %d ms, before the window of a lease of %d ms has passed",
			old.Name, fence.WaitedNs/record.Millisecond, leaseMs)
	}
	return ""
}

// longestFencedLeaseMs returns the longest lease that a fence must outlast, among the VMs that its decision writes. Those
// include each VM that the fence releases.
func longestFencedLeaseMs(fence *logv1.FenceOp, changes []Change) (longestMs uint32) {
	isSeen := map[string]bool{} // only the first write of a VM has its record from before the decision
	for _, change := range changes {
		old, isVM := change.previous.(*logv1.VM)
		if !isVM || isSeen[change.Key] {
			continue
		}
		isSeen[change.Key] = true

		placed := record.PlacementOn(old, fence.NodeId)
		if fence.Long || placed.GetLease() == logv1.LeaseClass_LEASE_CLASS_SHORT {
			longestMs = max(longestMs, placed.GetLeaseMs())
		}
	}
	return longestMs
}

// recordedLeaseViolation requires that the recorded lease of an instance covers the one that its host is told to use, and
// shrinks only on evidence from that host. old may be nil.
func recordedLeaseViolation(cmd *logv1.Command, old, next *logv1.VM) string {
	for _, side := range sidesOf(next) {
		placed := side.p
		if placed == nil {
			continue
		}

		before := record.PlacementOn(old, placed.NodeId)
		if before == nil || !record.SameIncarnation(before.Incarnation, placed.Incarnation) {
			before = &logv1.Placement{} // a new instance has had no lease
		}
		if coversTarget(before) && !coversTarget(placed) {
			return fmt.Sprintf("%s would get a longer lease on %s than its record has", next.Name, placed.Node)
		}

		isTighter := before.Lease != logv1.LeaseClass_LEASE_CLASS_UNSPECIFIED && placed.Lease > before.Lease
		shrinks := isTighter || placed.LeaseMs < before.LeaseMs
		if shrinks && !showsLease(cmd, placed.NodeId, next.Uid) {
			return fmt.Sprintf("the recorded lease of %s would shrink without a report of %s", next.Name, placed.Node)
		}
	}
	return ""
}

// coversTarget reports whether the recorded lease is at least as loose and as long as the desired one. The classes ascend
// from the loosest to the tightest.
func coversTarget(placed *logv1.Placement) bool {
	return placed.Lease <= placed.TargetLease && placed.LeaseMs >= placed.TargetLeaseMs
}

// showsLease reports whether a command is a host's report of a VM, or a boot of that host, which no earlier instance survives.
func showsLease(cmd *logv1.Command, node uint64, uid string) bool {
	report := cmd.GetHostReport()
	isOfVM := func(o *logv1.Observation) bool { return o.Uid == uid }
	isReported := report.GetNodeId() == node && slices.ContainsFunc(report.GetObservations(), isOfVM)
	return isReported || cmd.GetHostBoot().GetNodeId() == node
}
