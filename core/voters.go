package core

import (
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/member"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// This file changes the Raft configuration, as package member decides.

// confChangeRetry is the minimum time between proposals of configuration changes.
const confChangeRetry = 500 * milli

var confChangeTypes = map[member.RaftRole]raftpb.ConfChangeType{
	member.Learner: raftpb.ConfChangeAddLearnerNode,
	member.Voter:   raftpb.ConfChangeAddNode,
	member.Outside: raftpb.ConfChangeRemoveNode,
}

// reconcileConfig moves the Raft configuration towards the servers listed in the state, one change
// at a time. A leader that is to lose its vote hands the leadership over first. The proposal must be empty.
func (l *leader) reconcileConfig(p *proposal) {
	if l.now.Boot-l.confProposedAt < confChangeRetry {
		return
	}

	self := member.Leader{
		ID:               l.id.ID,
		Now:              l.loggedTime(),
		HasCaughtUp:      l.caughtUp,
		HasQuorumWithout: l.canRemoveServer,
		IsSilent:         l.isSilent,
	}
	var id uint64
	var to member.RaftRole
	l.try("reconfigure", func() { id, to = l.state.Voting().Next(self) })
	if id == 0 {
		return
	}

	l.confProposedAt = l.now.Boot
	if id == l.id.ID {
		mark.Reach("votes: the leader is to lose its own vote")
		hasSuccessor := l.transferLeadership()
		if hasSuccessor {
			// Nothing is decided during a transfer. If this one fails, the queue must get its turn before the next.
			l.confProposedAt += answerTimeout
			return
		}
	}

	meta := l.state.Meta()
	voters := withMember(meta.Voters, id, to == member.Voter)
	learners := withMember(meta.Learners, id, to == member.Learner)
	decision, bug := p.batch.Reconfigure(voters, learners, l.withTimes(&logv1.Command{}))
	if bug != nil {
		l.queue.bugs = append(l.queue.bugs, bug)
		return
	}

	// A dropped proposal is repeated after confChangeRetry.
	change := &raftpb.ConfChangeV2{Changes: []*raftpb.ConfChangeSingle{newConfChange(confChangeTypes[to], id)}, Context: decision}
	p.entries = append(p.entries, &raftpb.Entry{Type: raftpb.EntryConfChangeV2.Enum(), Data: encodeMessage(change)})
}

// withMember returns a sorted copy of ids, with or without one id.
func withMember(ids []uint64, id uint64, isMember bool) []uint64 {
	ids = slices.DeleteFunc(slices.Clone(ids), func(other uint64) bool { return other == id })
	if isMember {
		ids = append(ids, id)
	}
	slices.Sort(ids)
	return ids
}

func newConfChange(t raftpb.ConfChangeType, id uint64) *raftpb.ConfChangeSingle {
	return &raftpb.ConfChangeSingle{Type: &t, NodeId: &id}
}

// applyConfChange passes a committed change to Raft. The leader has chosen it with all earlier entries, so no server judges it again.
func (s *server) applyConfChange(confChange *raftpb.ConfChangeV2) {
	s.raft.ApplyConfChange(confChange)
	if s.leading == nil {
		return
	}

	// A new learner gets its first message only now, so its silence until now is not an absence.
	if peer := s.contactOf(confChange.Changes[0].GetNodeId()); peer.answeredAt == 0 {
		peer.nextAbsenceProposal = s.now.Boot + member.VoterSilence(s.state.Settings())
	}
}

// isSilent reports whether a server has not answered for a while. The time starts at the election.
func (l *leader) isSilent(id uint64) bool {
	if id == l.id.ID {
		return false
	}
	silentSince := max(l.contactOf(id).answeredAt, l.electedAt)
	return l.now.Boot-silentSince >= member.VoterSilence(l.state.Settings())
}

// recordAbsences proposes that servers are absent, or have returned. An absence that an earlier
// leader has recorded lasts until the server answers.
func (l *leader) recordAbsences(group member.Group) {
	silent := 0
	for _, id := range group.Meta.Voters {
		if l.isSilent(id) {
			silent++
		}
	}
	if 2*silent >= len(group.Meta.Voters) { // this leader is the one that was paused or cut off
		mark.Reach("votes: half of the voters are silent for a leader")
		return
	}

	for _, node := range group.Servers {
		if isInRaftConfig(node) {
			l.recordAbsence(node)
		}
	}
}

// recordAbsence proposes the absence or the return of one server, if the state differs from what this leader has observed.
func (l *leader) recordAbsence(node *logv1.Node) {
	peer := l.contactOf(node.Id)
	isAbsent := l.isSilent(node.Id)
	isPresent := node.Id == l.id.ID || peer.answeredAt >= l.electedAt
	if !isAbsent && !isPresent { // soon after the election, neither is known
		return
	}

	isRecordedAbsent := node.Absence != nil
	if isAbsent == isRecordedAbsent || l.now.Boot < peer.nextAbsenceProposal {
		return
	}

	peer.nextAbsenceProposal = l.now.Boot + hostProposalRetry
	op := &logv1.AbsenceOp{NodeId: node.Id, Absent: isAbsent}
	l.propose(&logv1.Command{Op: &logv1.Command_Absence{Absence: op}})
}

// isInRaftConfig reports whether the state records a node as a voter or a learner.
func isInRaftConfig(n *logv1.Node) bool {
	return n.Server == logv1.ServerState_SERVER_STATE_VOTER || n.Server == logv1.ServerState_SERVER_STATE_LEARNER
}

// runsAsServer reports whether a node is a server whose daemon may have started as one.
func runsAsServer(n *logv1.Node) bool { return cluster.IsServer(n) && !member.AwaitsStart(n) }

// canRemoveServer reports whether a quorum of the other voters is responsive. So the last voter
// stays until another can vote. A healthy voter stays until a failed one is removed or returns.
//
// A voter is responsive only if it has replicated the entry at index leaving. Recent activity is not
// enough, because a delayed message can come from a server that has failed since.
func (l *leader) canRemoveServer(id, leaving uint64) bool {
	remaining := len(withMember(l.state.Meta().Voters, id, false))
	responsive := l.countVotersWithout(id, func(_ uint64, pr progress) bool { return pr.RecentActive && pr.Match >= leaving })
	mark.ReachIf(responsive <= remaining/2, "votes: a removal would leave no responding quorum")
	return responsive > remaining/2
}

// countVotersWithout counts this leader, and the voters that respond from their recorded addresses, but not the server id.
func (l *leader) countVotersWithout(id uint64, responds func(peer uint64, pr progress) bool) (count int) {
	l.raft.WithProgress(func(peer uint64, t raft.ProgressType, pr progress) {
		if peer == id || t != raft.ProgressTypePeer {
			return
		}
		if peer == l.id.ID || (responds(peer, pr) && l.hasAcknowledgedAddress(peer, pr)) {
			count++
		}
	})
	return count
}

// hasAcknowledgedAddress reports whether a server has the entry that recorded its address. Raft treats a newly added
// learner as active, and also an original that a clone has just replaced. Neither has acknowledged that entry.
func (l *leader) hasAcknowledgedAddress(id uint64, pr progress) bool {
	return pr.Match >= l.state.Node(id).GetPeerRevision()
}

// caughtUp reports whether a learner responds and has nearly all of the log.
func (l *leader) caughtUp(id uint64) (ok bool) {
	const maxLagEntries = 64
	l.raft.WithProgress(func(peer uint64, _ raft.ProgressType, pr progress) {
		if peer == id {
			hasResponded := pr.RecentActive && l.hasAcknowledgedAddress(id, pr)
			ok = hasResponded && pr.Match+maxLagEntries >= l.raft.BasicStatus().GetCommit()
		}
	})
	return ok
}

// transferLeadership asks the successor to take over, and reports whether there is one.
func (l *leader) transferLeadership() bool {
	to := l.successor()
	if to != 0 {
		l.raft.TransferLeader(to)
	}
	return to != 0
}

// successor returns the active voter with the longest log that is not about to stop, or 0.
func (l *leader) successor() (best uint64) {
	var bestMatch uint64
	l.raft.WithProgress(func(peer uint64, t raft.ProgressType, pr progress) {
		stays := l.state.Node(peer).GetHost().GetShutdown() == nil && !l.isStopping(peer)
		isOtherVoter := peer != l.id.ID && t == raft.ProgressTypePeer
		isEligible := isOtherVoter && pr.RecentActive && stays
		if isEligible && (best == 0 || pr.Match > bestMatch) {
			best = peer
			bestMatch = pr.Match
		}
	})
	return best
}
