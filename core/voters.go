package core

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/member"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// This file changes the Raft configuration, as package member decides.

// confChangeRetry is the minimum time between proposals of configuration changes.
const confChangeRetry = 500 * milli

var confChangeTypes = map[member.Place]raftpb.ConfChangeType{
	member.Learner: raftpb.ConfChangeAddLearnerNode, member.Voter: raftpb.ConfChangeAddNode, member.Outside: raftpb.ConfChangeRemoveNode,
}

// reconcileConfig moves the Raft configuration towards the servers listed in the state, one change
// at a time. A leader that is to lose its vote hands the leadership over first.
func (l *leader) reconcileConfig(g member.Group) {
	if l.now.Boot-l.confProposedAt < confChangeRetry {
		return
	}
	id, to := g.Next(member.Leader{ID: l.id.ID, Now: l.loggedTime(), HasCaughtUp: l.caughtUp, HasQuorumWithout: l.canRemoveServer, IsSilent: l.isSilent})
	if id == 0 {
		return
	}

	l.confProposedAt = l.now.Boot
	if id == l.id.ID && l.transferLeadership() {
		return
	}
	_ = l.raft.ProposeConfChange(&raftpb.ConfChangeV2{
		Changes: []*raftpb.ConfChangeSingle{newConfChange(confChangeTypes[to], id)},
		Context: encodeMessage(withTimes(&logv1.Command{}, l.loggedTime(), l.now.Wall)),
	})
}

func newConfChange(t raftpb.ConfChangeType, id uint64) *raftpb.ConfChangeSingle {
	return &raftpb.ConfChangeSingle{Type: &t, NodeId: &id}
}

// applyConfChange applies a change, unless an earlier entry has made it wrong. All servers decide alike.
func (s *server) applyConfChange(e *raftpb.Entry) {
	var cc raftpb.ConfChangeV2
	times := &logv1.Command{}
	if err := errors.Join(proto.Unmarshal(e.GetData(), &cc), proto.Unmarshal(cc.Context, times)); err != nil {
		panic(fmt.Sprintf("core: decode entry %d: %v", e.GetIndex(), err))
	}

	change := cc.Changes[0]
	for _, to := range []member.Place{member.Learner, member.Voter} {
		isStale := change.GetType() == confChangeTypes[to] && !s.state.Voting().Allows(change.GetNodeId(), to, times.LoggedTime)
		if isStale {
			s.state.Apply(e.GetIndex(), e.GetTerm(), nil)
			return
		}
	}

	conf := s.raft.ApplyConfChange(&cc)
	s.state.Reconfigure(e.GetIndex(), e.GetTerm(), conf.GetVoters(), conf.GetLearners(), times)
	if s.leading != nil {
		s.leading.advanceLoggedTime(times)
		if c := s.contactOf(change.GetNodeId()); c.answeredAt == 0 { // a new learner gets its first message only now
			c.nextAbsenceProposal = s.now.Boot + member.VoterSilence(s.state.Settings())
		}
	}
}

// isSilent reports whether a server has not answered for a while. The time starts at the election.
func (l *leader) isSilent(id uint64) bool {
	return id != l.id.ID && l.now.Boot-max(l.contactOf(id).answeredAt, l.electedAt) >= member.VoterSilence(l.state.Settings())
}

// recordAbsences proposes that servers are absent, or have returned. An absence that an earlier
// leader has recorded lasts until the server answers.
func (l *leader) recordAbsences(g member.Group) {
	silent := 0
	for _, id := range g.Meta.Voters {
		if l.isSilent(id) {
			silent++
		}
	}
	if 2*silent >= len(g.Meta.Voters) { // this leader is the one that was paused or cut off
		return
	}

	for _, n := range g.Servers {
		if n.Server != logv1.ServerState_SERVER_STATE_VOTER && n.Server != logv1.ServerState_SERVER_STATE_LEARNER {
			continue
		}
		c := l.contactOf(n.Id)
		absent := l.isSilent(n.Id)
		isKnown := absent || n.Id == l.id.ID || c.answeredAt >= l.electedAt
		isRecorded := absent == (n.Absence != nil)
		if isKnown && !isRecorded && l.now.Boot >= c.nextAbsenceProposal {
			c.nextAbsenceProposal = l.now.Boot + hostProposalRetry
			l.propose(&logv1.Command{Op: &logv1.Command_Absence{Absence: &logv1.AbsenceOp{NodeId: n.Id, Absent: absent}}})
		}
	}
}

// runsAsServer reports whether a node is a server whose daemon may have started as one.
func runsAsServer(n *logv1.Node) bool { return cluster.IsServer(n) && !member.AwaitsStart(n) }

// canRemoveServer reports whether a quorum of the other voters is responsive. So the last voter
// stays until another can vote. A healthy voter stays until a failed one is removed or returns.
//
// A voter is responsive only if it has replicated the entry at index leaving. Recent activity is not
// enough, because a delayed message can come from a server that has failed since.
func (l *leader) canRemoveServer(id, leaving uint64) bool {
	var remaining, responsive int
	l.raft.WithProgress(func(peer uint64, t raft.ProgressType, pr progress) {
		if peer == id || t != raft.ProgressTypePeer {
			return
		}
		remaining++
		hasReplicated := pr.RecentActive && pr.Match >= leaving
		if hasReplicated || peer == l.id.ID {
			responsive++
		}
	})
	return responsive > remaining/2
}

// caughtUp reports whether a learner responds and has nearly all of the log. Raft treats a newly
// added learner as active, so only Match > 0 proves that it has ever responded.
func (l *leader) caughtUp(id uint64) (ok bool) {
	const maxLagEntries = 64
	l.raft.WithProgress(func(peer uint64, _ raft.ProgressType, pr progress) {
		if peer == id {
			ok = pr.RecentActive && pr.Match > 0 && pr.Match+maxLagEntries >= l.raft.BasicStatus().GetCommit()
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

// successor returns the active voter with the longest log that is not shutting down, or 0.
func (l *leader) successor() (best uint64) {
	var match uint64
	l.raft.WithProgress(func(peer uint64, t raft.ProgressType, pr progress) {
		stays := l.state.Node(peer).GetHost().GetShutdown() == nil
		isOtherVoter := peer != l.id.ID && t == raft.ProgressTypePeer
		isEligible := isOtherVoter && pr.RecentActive && stays
		if isEligible && (best == 0 || pr.Match > match) {
			best = peer
			match = pr.Match
		}
	})
	return best
}
