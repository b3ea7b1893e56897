package core

import (
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file ends the epoch of a host that gets no more Grants:
//
//	last Grant ──► suspect ──► fence after the short window ──► fence after the long window
//
// Both windows start at the last Grant, or at the election if this leader has granted nothing. A fence
// lets VMs start elsewhere, so the leader must not grant a lease after it has proposed one.

// silentAfterRenewals is the number of renewal intervals without a Sync after which a host is silent.
const silentAfterRenewals = 3

// The two fencing windows, for hasWindowPassed.
const (
	shortWindow = false
	longWindow  = true
)

// checkHost fences a host whose window has passed, and marks one that has stopped syncing as suspect.
func (l *leader) checkHost(settings *logv1.Settings, node *logv1.Node) {
	view := l.viewOfHost(node.Id)
	host := node.Host
	if view.grantEpoch != host.Epoch {
		l.noteNewEpoch(view, host.Epoch)
	}
	if !l.mayProposeAgain(view.livenessProposedAt) {
		return
	}

	// The host may still renew at the interval of its last Grant.
	interval := int64(max(settings.RenewMs, view.renewMs)) * milli
	maxSilence := silentAfterRenewals * interval

	// An operator's confirmation that the machine is off replaces the window. The operator may have
	// confirmed the wrong machine, so the Syncs must have stopped too.
	isOwnerSilent := l.now.Boot-max(view.ownerSyncAt, view.grantedAt) >= maxSilence
	if host.Off && isOwnerSilent {
		l.proposeFence(view, node, &logv1.FenceOp{Off: true})
		return
	}

	// After the short window, all VMs with a short lease have ended.
	isActive := hasActiveEpoch(node)
	if isActive && l.hasWindowPassed(view, node, shortWindow) {
		l.proposeFence(view, node, &logv1.FenceOp{})
		return
	}

	// VMs with a long lease may run beyond the first fence, so they have a second one.
	isFenced := host.EpochState == logv1.EpochState_EPOCH_STATE_FENCED
	if isFenced && l.hasWindowPassed(view, node, longWindow) {
		l.proposeFence(view, node, &logv1.FenceOp{Long: true})
		return
	}

	// A suspicion releases nothing, so it needs no window.
	isWatched := isActive || node.Lost || host.RefusedBoot != ""
	isSilent := l.now.Boot-view.lastSyncAt >= maxSilence
	if isWatched && isSilent && countsAsResponding(host) {
		l.proposeSuspect(view, node)
	}
}

// noteNewEpoch restarts the fencing window, because a grant may have been in flight when the epoch began.
func (l *leader) noteNewEpoch(view *hostView, epoch uint64) {
	view.grantEpoch = epoch
	view.grantedAt = l.now.Boot
	view.lastSyncAt = max(view.lastSyncAt, view.anySyncAt) // the Syncs of a new boot did not count before its epoch
}

// hasWindowPassed reports whether the host got no grant for its whole fencing window. LeastWindow is
// checked first, because WindowOf scans all VMs of the host.
func (l *leader) hasWindowPassed(view *hostView, node *logv1.Node, isLong bool) bool {
	sinceGrant := l.now.Boot - view.grantedAt
	return sinceGrant >= l.state.LeastWindow(isLong) && sinceGrant >= l.state.WindowOf(node, isLong)
}

// proposeFence completes op, and proposes it as the end of a host's epoch.
func (l *leader) proposeFence(view *hostView, node *logv1.Node, op *logv1.FenceOp) {
	// From now on this leader grants nothing in the epoch, whether or not the entry is committed.
	view.fencingEpoch = node.Host.Epoch
	view.livenessProposedAt = l.now.Boot

	// A leader of another term has no such block, so Apply ignores the entry unless it was appended in this term.
	op.Term = l.term
	op.NodeId = node.Id
	op.Epoch = node.Host.Epoch
	op.WaitedNs = l.now.Boot - view.grantedAt
	l.propose(&logv1.Command{Op: &logv1.Command_Fence{Fence: op}})
}

// countsAsResponding reports whether the state lacks a record that a host has stopped syncing. A host that
// has reported an expired lease is suspect although it responds.
func countsAsResponding(host *logv1.HostState) bool { return !host.Suspect || host.Lapsed }

// proposeSuspect proposes that a host has stopped syncing.
func (l *leader) proposeSuspect(view *hostView, node *logv1.Node) {
	view.livenessProposedAt = l.now.Boot
	op := &logv1.SuspectOp{NodeId: node.Id, Epoch: node.Host.Epoch, Suspect: true}

	// If the host's last contact was with an earlier leader, its silence began before the election.
	if view.lastSyncAt == l.electedAt {
		op.OutageNs = l.outage.length
		op.UnknownOutage = l.outage.isUnknown
	}
	l.propose(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: op}})
}

// proposeResponding proposes that a host is no longer suspect.
func (l *leader) proposeResponding(view *hostView, node *logv1.Node) {
	view.livenessProposedAt = l.now.Boot
	op := &logv1.SuspectOp{NodeId: node.Id, Epoch: node.Host.Epoch, Suspect: false}
	l.propose(&logv1.Command{Op: &logv1.Command_Suspect{Suspect: op}})
}
