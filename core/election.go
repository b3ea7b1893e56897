package core

import (
	"math"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"github.com/blixard/blixard/vmm/mark"
)

// A vote needs two writes in a row: the candidate stores its term, and then a voter stores its vote. With disks that take a
// second for each, the election timeout would end every attempt before its result. So Raft's clock stops while a vote is under way:
//   - on any server whose term or vote is not durable yet;
//   - on a candidate, while a quorum has granted its pre-vote and has not rejected the vote. One of those servers may have
//     crashed since, so the wait is limited: see voteWait. With fast disks, the first attempt has practically none.
//
// Suppose that n2 times out at 0 s and wins the pre-vote, and that n3 has reported 2 s for a write. n2 stores its term, and asks n3 for
// its vote. Raft alone would begin another term after 1 to 2 s, and ignore the answer. Instead n2 repeats its request at each
// tick, which replaces a lost message, and keeps the faster voters of a larger cluster from campaigning. At 2 s, n3 has stored its
// vote, and n2 leads.
//
// Raft's safety does not depend on its clock, and it accepts repeated messages. A stopped clock does not obstruct another
// candidate either, because a waiting candidate still grants pre-votes.

// candidacy is the newest attempt of this server to win a term.
type candidacy struct {
	term       uint64
	supporters map[uint64]bool // the other voters that have granted the pre-vote, and have not rejected the vote

	sentAt   int64
	requests []*raftpb.Message // one for each other voter
}

// tickElection advances Raft's clock, unless a vote is under way.
func (s *server) tickElection() {
	if s.leaderID() != 0 {
		s.voteAttempts = 0
	}

	isVoting := !s.isVoteDurable() || s.awaitsVotes()
	if !isVoting {
		s.raft.Tick()
	}

	if s.awaitsVotes() {
		mark.ReachIf(s.now.Boot-s.candidacy.sentAt > 2*second, "raft: a candidate waits beyond its election timeout")
		for _, request := range s.candidacy.requests {
			s.sendRaft(request)
		}
	}
	s.tickCampaign(isVoting)
}

// isVoteDurable reports whether the disk has Raft's present term and vote.
func (s *server) isVoteDurable() bool {
	// The log in memory gets a hard state only once that is durable.
	durable, _, _ := s.log.InitialState() // it returns no error
	status := s.raft.BasicStatus()
	return durable.GetTerm() == status.GetTerm() && durable.GetVote() == status.GetVote()
}

// awaitsVotes reports whether this server is a candidate that may still win its term.
func (s *server) awaitsVotes() bool {
	if len(s.candidacy.requests) == 0 || s.now.Boot-s.candidacy.sentAt >= s.voteWait() {
		return false
	}

	status := s.raft.BasicStatus()
	isCandidate := status.RaftState == raft.StateCandidate && status.GetTerm() == s.candidacy.term
	hasQuorum := 2*(1+len(s.candidacy.supporters)) > len(s.state.Meta().GetVoters())
	return isCandidate && hasQuorum
}

// voteWait returns how long a candidate waits for votes before its election timeout begins.
func (s *server) voteWait() int64 {
	// A disk may have become slow since its last write, so each failed attempt lengthens the wait.
	const waitPerFailure = 2 * second
	afterFailures := int64(max(s.voteAttempts-1, 0)) * waitPerFailure

	slowestMs := max(s.writeTimes.lastMs[0], slowestWriteMs(s.slowDisks()))
	return min(max(writeMargin*int64(slowestMs)*milli, afterFailures), hungWrite)
}

// isLatePreVote reports whether a message is a pre-vote whose answer would wait for a slow write. Such a message is dropped.
// Otherwise the answers to several rivals would leave together at the end of the write, and undo the randomness of their
// timeouts. They would split the vote, this server would write its own vote, and the same would happen again.
func (s *server) isLatePreVote(m *raftpb.Message) bool {
	return m.GetType() == raftpb.MsgPreVote && s.isWriteSlow(math.MaxInt64)
}

// noteVoteRequest keeps a message that Raft has sent, if it asks for a vote. The term of the message must be durable.
func (s *server) noteVoteRequest(m *raftpb.Message) {
	if m.GetType() != raftpb.MsgVote {
		return
	}

	// The successor in a transfer of the leadership skips the pre-vote.
	if m.GetTerm() > s.candidacy.term {
		s.candidacy = candidacy{term: m.GetTerm(), supporters: map[uint64]bool{}}
		for _, id := range s.state.Meta().GetVoters() {
			s.candidacy.supporters[id] = true
		}
		delete(s.candidacy.supporters, s.id.ID)
	}
	if m.GetTerm() != s.candidacy.term {
		return
	}

	if len(s.candidacy.requests) == 0 {
		s.candidacy.sentAt = s.now.Boot
		s.voteAttempts++
	}
	s.candidacy.requests = append(s.candidacy.requests, m)
}

// noteVoteResponse updates the supporters with a message. A granted pre-vote has the term that the candidate has asked for.
func (s *server) noteVoteResponse(m *raftpb.Message) {
	grantsPreVote := m.GetType() == raftpb.MsgPreVoteResp && !m.GetReject()
	rejectsVote := m.GetType() == raftpb.MsgVoteResp && m.GetReject()
	if !grantsPreVote && !rejectsVote {
		return
	}

	// This server can't have asked for a later term than its next one.
	isNewAttempt := m.GetTerm() > s.candidacy.term && m.GetTerm() <= s.raft.BasicStatus().GetTerm()+1
	if grantsPreVote && isNewAttempt {
		s.candidacy = candidacy{term: m.GetTerm(), supporters: map[uint64]bool{}}
	}

	isOfCandidacy := s.candidacy.supporters != nil && m.GetTerm() == s.candidacy.term
	if !isOfCandidacy {
		return
	}
	if grantsPreVote {
		s.candidacy.supporters[m.GetFrom()] = true
	} else {
		delete(s.candidacy.supporters, m.GetFrom())
	}
}

// handlePeerLost starts an early election if the leader's process has exited. The first follower
// campaigns immediately. Because it may lack the last entry, the others follow, one per tick.
func (s *server) handlePeerLost(peer uint64) {
	if s.leaderID() != peer || s.leading != nil {
		return
	}
	_ = s.raft.ForgetLeader() // if this or a campaign fails, the election timeout still follows

	voters := slices.Clone(s.state.Meta().GetVoters())
	followers := slices.DeleteFunc(voters, func(id uint64) bool { return id == peer })
	rank := slices.Index(followers, s.id.ID)
	if rank < 0 {
		return
	}

	s.campaignTicks = earlyCampaignTicks + rank
	s.exitedTerm = s.raft.BasicStatus().GetTerm()
	if rank == 0 {
		_ = s.raft.Campaign()
	}
}

// earlyCampaignTicks is how long a follower repeats its campaign. The others refuse to vote until
// they have also noticed the loss of the leader.
const earlyCampaignTicks = 5

// tickCampaign repeats an early campaign until there is a leader, except while a vote is under way.
func (s *server) tickCampaign(isVoting bool) {
	if s.campaignTicks == 0 {
		return
	}
	s.campaignTicks--

	if s.leaderID() != 0 || s.leading != nil {
		s.campaignTicks = 0
		return
	}
	isItsTurn := s.campaignTicks < earlyCampaignTicks // the delay for this follower's rank is over
	if isItsTurn && !isVoting {
		_ = s.raft.Campaign()
	}
}
