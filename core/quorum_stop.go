package core

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// Without a quorum, no host gets a Grant. So before voters stop that the quorum needs, all hosts take the longer lease of restart.go:
//
//	voter                   leader                                     each host
//	Hello.stopping     ──►  too few voters remain: Grant.quorum_stops  ──►  reports HostFacts.restarting
//	                                                                        rebinds its instances
//	ends               ◄──  ServerList.may_stop                         ◄──  clears Heartbeat.needs_longer_lease
//	starts again            grants without quorum_stops                ──►  reports the facts without it
//
// The state has no record of this exchange, and no fence depends on it. If it fails, VMs are only suspended.
// Each host has its own log entry, so the work of a large cluster is spread over a renewal interval.

// announcesStop reports whether this server is a voter that is about to stop.
func (s *server) announcesStop() bool {
	return s.isAboutToStop() && slices.Contains(s.state.Meta().GetVoters(), s.id.ID)
}

// announceStop asks the leader without delay whether this node may stop. tickStart repeats the question.
func (n *Node) announceStop() {
	s := n.server
	if s == nil || !s.announcesStop() {
		return
	}

	s.mayStop = false
	n.nextHello = 0
	s.tickStart()
	if s.leading != nil {
		s.leading.releaseStoppingVoters()
	}
}

// noteStop records whether the last Hello of a server has announced its stop. Followers do that too, because they may become the leader.
func (s *server) noteStop(id uint64, isStopping bool) {
	peer := s.contactOf(id)
	peer.stoppingUntil = 0
	if isStopping {
		peer.stoppingUntil = s.now.Boot + contactTimeout
	}
}

// isStopping reports whether a voter announces its stop.
func (s *server) isStopping(id uint64) bool {
	if id == s.id.ID {
		return s.announcesStop()
	}
	peer := s.starts.contacts[id]
	return peer != nil && s.now.Boot < peer.stoppingUntil
}

// takeMayStop takes the answer to the announcement of a stop, if the leader has sent it.
func (s *server) takeMayStop(from uint64, serverList *logv1.ServerList) {
	if serverList.LeaderId == from {
		s.mayStop = serverList.MayStop
	}
}

// awaitsOtherHosts reports whether a stop that has begun at a time still waits for the leader's answer.
func (n *Node) awaitsOtherHosts(begunAt int64) bool {
	s := n.server
	if s == nil || s.mayStop || !s.announcesStop() {
		return false
	}

	// After an election's time without a leader, the quorum is gone already.
	leaderGap := n.now.Boot - max(s.leadership.seenAt, s.leadership.startedAt)
	mayGetAnswer := s.leaderID() != 0 || leaderGap <= n.allowForWrites(maxLeaderGap)
	return mayGetAnswer && n.now.Boot-begunAt < n.allowForWrites(restartTimeout)
}

// quorumStops reports whether voters are about to stop, and leave less than a majority.
func (l *leader) quorumStops() bool {
	voters := l.state.Meta().GetVoters()
	if !slices.ContainsFunc(voters, l.isStopping) {
		return false
	}

	remaining := 0
	for _, id := range voters {
		if l.remains(id) {
			remaining++
		}
	}
	return remaining <= len(voters)/2
}

// remains reports whether a voter responds, and has announced no stop.
func (l *leader) remains(id uint64) bool {
	if id == l.id.ID {
		return !l.announcesStop()
	}

	// Only an answer after the end of its announcements shows that a voter has cancelled its shutdown.
	peer := l.contactOf(id)
	if peer.stoppingUntil != 0 && peer.answeredAt <= peer.stoppingUntil {
		return false
	}

	// A new leader may not have an answer yet, and relies on the state.
	hasAnswered := l.now.Boot-peer.answeredAt < contactTimeout
	isNewLeader := l.now.Boot-l.electedAt < contactTimeout
	return hasAnswered || (isNewLeader && l.state.Node(id).GetAbsence() == nil)
}

// mayVotersStop reports whether the announced stops would suspend no VM of a responding host.
func (l *leader) mayVotersStop() bool {
	if !l.quorumStops() {
		return true
	}

	for node := range l.state.Nodes {
		mayRunVMs := holdsLeases(node) && !node.Host.Shutdown.GetComplete()
		if !mayRunVMs {
			continue
		}

		// A host that has just returned may still be suspect.
		view := l.viewOfHost(node.Id)
		hasSentHeartbeat := view.ownerHeartbeatAt > l.electedAt
		responds := l.now.Boot-view.ownerHeartbeatAt < l.maxSilence(view) && (hasSentHeartbeat || !node.Host.Suspect)
		if responds && !view.outlastsRestart {
			mark.Reach("shutdowns: voters that the quorum needs wait for the longer lease of a host")
			return false
		}
	}
	return true
}

// releaseStoppingVoters sends the answer to all voters at once, because a leader that stops can't answer their next Hello.
func (l *leader) releaseStoppingVoters() {
	for _, id := range l.state.Meta().GetVoters() {
		switch {
		case !l.isStopping(id):
		case id == l.id.ID:
			l.mayStop = l.mayVotersStop()
		default:
			l.sendServerList(id, l.addressOf(id))
		}
	}
}

// noteLeaseLengths updates view.outlastsRestart with a heartbeat of the epoch's owner.
func (l *leader) noteLeaseLengths(view *hostView, host *logv1.HostState, heartbeat *logv1.Heartbeat) {
	// A restart may follow another one. Until the log has had time to shorten the leases, the host reports the longer ones.
	withdrawsFact := heartbeat.Facts != nil && !heartbeat.Facts.Restarting
	if host.Facts.GetRestarting() && (withdrawsFact || !l.quorumStops()) {
		view.returnsLeaseAt = l.now.Boot
	}

	// Without a recent Grant, little may be left of the longer lease.
	isRenewed := heartbeat.Epoch == host.Epoch && !heartbeat.Lapsed
	view.outlastsRestart = isRenewed && !heartbeat.NeedsLongerLease && l.mayProposeAgain(view.returnsLeaseAt)
}

// takeQuorumStops reports the changed facts without delay.
func (h *host) takeQuorumStops(grant *logv1.Grant) {
	if h.quorumStops != grant.QuorumStops {
		h.quorumStops = grant.QuorumStops
		h.needsGrant = true
	}
}

// reportLongerLease sends a heartbeat as soon as the last instance has the longer lease, because a voter is waiting for that.
func (h *host) reportLongerLease() {
	if h.quorumStops && h.awaitedLease && !h.awaitsLongerLease() {
		h.hasUnsent = true
	}
}
