package core

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// This file ends the epoch of a host that gets no more Grants:
//
//	last Grant ──► suspect ──► the short window ends ──► fence, if something waits for it ──► fence after the long window
//
// leases.go describes the protocol. The window alone makes a fence safe. All other conditions only postpone it, because a
// fence ends the host's suspended VMs.

// silentAfterRenewals is the number of renewal intervals without a heartbeat after which a host is silent.
const silentAfterRenewals = 3

const (
	// restartSilence is how long a host that has announced a restart may be silent without becoming suspect.
	restartSilence = 9 * second
	// fenceTrialsPerTick limits the work of a tick while many hosts are silent.
	fenceTrialsPerTick = 8
)

// The two fencing windows, for hasWindowPassed.
const (
	shortWindow = false
	longWindow  = true
)

// checkHost marks a host that has stopped sending heartbeats as suspect, and fences it when that is safe and certainly needed.
// Other hosts that may be fenced are left to fenceAwaitedHost.
func (l *leader) checkHost(node *logv1.Node) {
	view := l.viewOfHost(node.Id)
	host := node.Host
	if view.grantEpoch != host.Epoch {
		l.noteNewEpoch(view, host.Epoch)
	}
	l.probeIfSilent(view, node)
	if !l.mayProposeAgain(view.livenessProposedAt) {
		return
	}

	// An operator's confirmation that the machine is off replaces the window. The operator may have
	// confirmed the wrong machine, so the heartbeats must have stopped too.
	isOwnerSilent := l.now.Boot-max(view.ownerHeartbeatAt, view.grantedAt) >= l.maxSilence(view)
	mark.ReachIf(host.Off && !isOwnerSilent, "leases: a host that was declared off still sends heartbeats")
	if host.Off && isOwnerSilent {
		l.proposeFence(view, node, &logv1.FenceOp{Off: true})
		return
	}

	// After the short window, no VM with a short lease executes.
	isActive := hasActiveEpoch(node)
	if isActive && view.needsFenceAnyway(node) && l.hasWindowPassed(view, node, shortWindow) {
		l.proposeFence(view, node, &logv1.FenceOp{})
		return
	}

	// VMs with a long lease may run beyond the first fence, so they have a second one. It ends no epoch, and so costs nothing.
	isFenced := host.EpochState == logv1.EpochState_EPOCH_STATE_FENCED
	if isFenced && l.hasWindowPassed(view, node, longWindow) {
		l.proposeFence(view, node, &logv1.FenceOp{Long: true})
		return
	}

	// A suspicion releases nothing, so it needs no window.
	if l.isNewlySilent(view, node) {
		l.proposeSuspect(view, node)
		return
	}

	if isActive && l.mayBeFenced(view, node) {
		l.fenceCandidates = append(l.fenceCandidates, view)
	}
}

// maxSilence returns the time without a heartbeat after which a host is silent. The host may still renew at the interval of its last Grant.
func (l *leader) maxSilence(view *hostView) int64 {
	interval := int64(max(l.state.Settings().GetRenewMs(), view.renewMs)) * milli
	return silentAfterRenewals * interval
}

// needsFenceAnyway reports whether a host's epoch must end, whatever becomes of its VMs.
func (v *hostView) needsFenceAnyway(node *logv1.Node) bool {
	hasNewBoot := v.anyHeartbeatAt > v.ownerHeartbeatAt

	// After its first proposal this leader grants nothing in the epoch, so only the fence gives the host a lease again.
	isBeingFenced := v.fencingEpoch == node.Host.Epoch

	return node.Lost || hasNewBoot || isBeingFenced
}

// isNewlySilent reports whether a host has stopped sending heartbeats, and the state lacks a record of that.
func (l *leader) isNewlySilent(view *hostView, node *logv1.Node) bool {
	host := node.Host
	isWatched := hasActiveEpoch(node) || node.Lost || host.RefusedBoot != ""
	if !isWatched {
		return false
	}

	limit := l.maxSilence(view)
	announcesRestart := host.Facts.GetRestarting() && host.Shutdown == nil
	if announcesRestart {
		limit = max(limit, restartSilence)
	}
	if l.now.Boot-view.lastHeartbeatAt < limit {
		return false
	}

	return countsAsResponding(host) || l.awaitsSparing(view, node)
}

// awaitsSparing reports whether a host must still get its time to return after an outage. That includes a host which was suspect before.
func (l *leader) awaitsSparing(view *hostView, node *logv1.Node) bool {
	return l.isMissingSinceOutage(view, node) && node.Host.LivenessRevision <= l.electedIndex
}

// isMissingSinceOutage reports whether this leader's election was the return of the quorum, and a host with leases is silent since.
func (l *leader) isMissingSinceOutage(view *hostView, node *logv1.Node) bool {
	return l.outage.lackedQuorum && holdsLeases(node) && view.lastHeartbeatAt == l.electedAt
}

// mayBeFenced reports whether the time has come to ask if something waits for the fence of a host.
func (l *leader) mayBeFenced(view *hostView, node *logv1.Node) bool {
	if !node.Host.Suspect || !l.mayProposeAgain(view.fenceTriedAt) {
		return false
	}
	if l.isStarved(view, node) {
		return true
	}

	// A heartbeat that has just arrived gets its Grant.
	isSilent := l.now.Boot-view.lastHeartbeatAt >= l.maxSilence(view)
	if !isSilent || l.awaitsSparing(view, node) {
		return false
	}

	// A failover is a power cut, and a daemon that has crashed is usually back soon.
	isMachineReachable := view.reachableAt != 0 && l.now.Boot-view.reachableAt < l.maxSilence(view)
	if isMachineReachable && l.now.Boot-view.grantedAt < record.FenceGracePeriod {
		mark.Reach("leases: a machine that answers probes postpones its fence")
		return false
	}
	return l.hasWindowPassed(view, node, shortWindow)
}

// isStarved reports whether the heartbeats of a host have long shown that no Grant reaches it. Each Grant restarts the
// window, so the leader has to withhold them before it can fence this host.
func (l *leader) isStarved(view *hostView, node *logv1.Node) bool {
	sendsHeartbeats := l.now.Boot-view.ownerHeartbeatAt < l.maxSilence(view)
	hasLongLapsed := view.lapsedAt != 0 && l.now.Boot-view.lapsedAt >= record.FenceGracePeriod
	return node.Host.Lapsed && sendsHeartbeats && hasLongLapsed
}

// fenceAwaitedHost fences a candidate of this tick for which something waits. Those that were tried longest ago come first.
func (l *leader) fenceAwaitedHost() {
	candidates := l.fenceCandidates
	l.fenceCandidates = candidates[:0]

	// The VMs of two hosts may have only one place to go, so each trial needs the result of the previous fence.
	if _, isUnderWay := l.queue.unapplied[l.awaitedFence]; isUnderWay {
		return
	}

	slices.SortStableFunc(candidates, func(a, b *hostView) int { return cmp.Compare(a.fenceTriedAt, b.fenceTriedAt) })
	for _, view := range candidates[:min(len(candidates), fenceTrialsPerTick)] {
		node := l.state.Node(view.id)
		view.fenceTriedAt = l.now.Boot
		view.isFenceAwaited = true // a trial that fails must not prevent the failovers of the host's other VMs
		l.try("fence", func() {
			view.isFenceAwaited = l.state.IsFenceAwaited(node, l.loggedTime(), l.now.Boot-view.lastHeartbeatAt)
		})
		if view.isFenceAwaited && l.hasWindowPassed(view, node, shortWindow) {
			fence := &logv1.FenceOp{}
			l.proposeFence(view, node, fence)
			l.awaitedFence = identifyCommand(&logv1.Command{Op: &logv1.Command_Fence{Fence: fence}})
			return
		}
	}
}

// noteNewEpoch restarts the fencing window, because a grant may have been in flight when the epoch began.
func (l *leader) noteNewEpoch(view *hostView, epoch uint64) {
	view.grantEpoch = epoch
	view.grantedAt = l.now.Boot
	view.lapsedAt = 0
	view.ownerHeartbeatAt = view.anyHeartbeatAt                           // otherwise the boot that has got the epoch would still count as a new one
	view.lastHeartbeatAt = max(view.lastHeartbeatAt, view.anyHeartbeatAt) // the heartbeats of a new boot did not count before its epoch
}

// hasWindowPassed reports whether the host got no grant for its whole fencing window. MinFenceWindow is
// checked first, because FenceWindowOf scans all VMs of the host.
func (l *leader) hasWindowPassed(view *hostView, node *logv1.Node, isLong bool) bool {
	sinceGrant := l.now.Boot - view.grantedAt
	return sinceGrant >= l.state.MinFenceWindow(isLong) && sinceGrant >= l.state.FenceWindowOf(node, isLong)
}

// proposeFence completes op, and proposes it as the end of a host's epoch.
func (l *leader) proposeFence(view *hostView, node *logv1.Node, op *logv1.FenceOp) {
	// From now on this leader grants nothing in the epoch, although the fence may still wait in the queue.
	view.fencingEpoch = node.Host.Epoch
	view.livenessProposedAt = l.now.Boot

	// A leader of another term has no such block, so the fence counts only in this term.
	op.Term = l.term
	op.NodeId = node.Id
	op.Epoch = node.Host.Epoch
	op.WaitedNs = l.now.Boot - view.grantedAt
	l.propose(&logv1.Command{Op: &logv1.Command_Fence{Fence: op}})
}

// countsAsResponding reports whether the state lacks a record that a host has stopped sending heartbeats. A host that
// gets no Grants is suspect although it responds.
func countsAsResponding(host *logv1.HostState) bool { return !host.Suspect || host.Lapsed }

// proposeSuspect proposes that a host has stopped sending heartbeats.
func (l *leader) proposeSuspect(view *hostView, node *logv1.Node) {
	view.livenessProposedAt = l.now.Boot
	op := &logv1.SuspectOp{NodeId: node.Id, Epoch: node.Host.Epoch, Suspect: true}

	// If the host's last contact was with an earlier leader, its silence began before the election.
	if view.lastHeartbeatAt == l.electedAt {
		op.OutageNs = l.outage.length
		op.UnknownOutage = l.outage.isUnknown
	}
	op.AfterOutage = l.isMissingSinceOutage(view, node)
	l.propose(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: op}})
}

// proposeResponding proposes that a host is no longer suspect.
func (l *leader) proposeResponding(view *hostView, node *logv1.Node) {
	view.livenessProposedAt = l.now.Boot
	op := &logv1.SuspectOp{NodeId: node.Id, Epoch: node.Host.Epoch, Suspect: false}
	l.propose(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: op}})
}
