package member

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// This file decides which servers of a cluster vote.
//
// The state records what each server shall be, and the leader moves the Raft configuration towards
// that, one change at a time:
//
//	record             the server
//	(neither flag)     votes as soon as it has caught up
//	Node.standby       votes when it has caught up and a vote is open (Meta.voter_vacancies)
//	Node.demoted       does not vote, until a user promotes it
//
// A vote opens when a voter is removed or replaced, and for the second and third server of a
// cluster. A voter that has been absent for too long is replaced in two changes. First it becomes a
// standby server, so that the quorum never grows while it is missing. Then the open vote is filled.
// Each step depends only on the state, so a new leader continues where the old one has stopped.

// millisecond is in nanoseconds.
const millisecond = 1_000_000

// MaxServers is the maximum number of servers in a cluster, with or without a vote.
const MaxServers = 7

// usualVoters is the number of voters that a cluster gets unless its invitations ask for more.
const usualVoters = 3

const (
	joining = logv1.ServerState_SERVER_STATE_JOINING
	learner = logv1.ServerState_SERVER_STATE_LEARNER
	voter   = logv1.ServerState_SERVER_STATE_VOTER
	leaving = logv1.ServerState_SERVER_STATE_LEAVING
)

// Group is the servers of a state. The methods that apply an entry modify Meta and their node, so
// both must be copies.
type Group struct {
	Meta    *logv1.Meta
	Servers []*logv1.Node
	// Tokens are needed only to apply an entry.
	Tokens []*logv1.Token
}

// VoteEvent describes a change of a server. The zero value stands for none.
type VoteEvent struct {
	Type    vocab.EventType
	Message string
}

func stays(n *logv1.Node) bool   { return n.Server != leaving }
func mayVote(n *logv1.Node) bool { return stays(n) && !n.Demoted }

// keepsVote reports whether a server votes, and is neither removed nor demoted.
func keepsVote(n *logv1.Node) bool { return n.Server == voter && !n.Demoted }

func isAbsentVoter(n *logv1.Node) bool { return keepsVote(n) && n.Absence != nil }

// standsBy reports whether a server waits for an open vote.
func standsBy(n *logv1.Node) bool { return mayVote(n) && n.Standby && n.Server != voter }

// shallVote reports whether a server votes, or will do so without an open vote.
func shallVote(n *logv1.Node) bool { return mayVote(n) && !standsBy(n) }

// isSpare reports whether a server stands by, and responds.
func isSpare(n *logv1.Node) bool { return standsBy(n) && n.Absence == nil }

// AwaitsStart reports whether a member was made a server, and its daemon has not started as one.
// Such a node gets no Raft messages: a clone of its disk could still become that server.
func AwaitsStart(n *logv1.Node) bool {
	if n.GetServer() != joining {
		return false
	}
	wasPromoted := n.ServerSince > n.Id // the id is the index of its admission as a member
	return wasPromoted && n.Start == 0
}

func (g Group) count(matches func(*logv1.Node) bool) (count int) {
	for _, n := range g.Servers {
		if matches(n) {
			count++
		}
	}
	return count
}

// without returns the group of the other servers.
func (g Group) without(id uint64) Group {
	g.Servers = slices.DeleteFunc(slices.Clone(g.Servers), func(n *logv1.Node) bool { return n.Id == id })
	return g
}

// IsFull reports whether the cluster can't have another server.
func (g Group) IsFull() bool { return g.count(stays) >= MaxServers }

// setOpen sets the number of open votes after a change of n. A vote stays open only for a server that
// stands by or is invited. So a cluster that was shrunk on purpose does not grow again.
func (g Group) setOpen(n *logv1.Node, open int) {
	candidates := g.without(n.Id).count(standsBy)
	if standsBy(n) {
		candidates++
	}
	for _, t := range g.Tokens {
		if t.NodeRole == logv1.NodeRole_NODE_ROLE_STANDBY {
			candidates++
		}
	}

	g.Meta.VoterVacancies = uint32(max(0, min(open, candidates)))
}

func (g Group) open() int { return int(g.Meta.VoterVacancies) }

// expectedVoters returns the number of voters once the spare servers have filled the open votes.
func (g Group) expectedVoters() int { return g.count(shallVote) + min(g.open(), g.count(isSpare)) }

// InvitedRole returns the role of a new invitation. While a voter is lost and has no replacement,
// a further voter would only raise the quorum, so the invited machine stands by.
func (g Group) InvitedRole(asked logv1.NodeRole) logv1.NodeRole {
	lacksReplacement := g.count(isAbsentVoter) > g.count(isSpare)
	if asked != logv1.NodeRole_NODE_ROLE_HOST && lacksReplacement && !g.IsFull() {
		return logv1.NodeRole_NODE_ROLE_STANDBY
	}
	return asked
}

// AdmitsServer reports whether an invitation with a role admits a server.
func (g Group) AdmitsServer(role logv1.NodeRole) bool {
	if role != logv1.NodeRole_NODE_ROLE_UNSPECIFIED {
		return role != logv1.NodeRole_NODE_ROLE_HOST
	}
	return g.expectedVoters() < usualVoters && !g.IsFull()
}

// Admit records when a new server votes, by the role of its invitation.
func (g Group) Admit(n *logv1.Node, role logv1.NodeRole) {
	n.Standby = role != logv1.NodeRole_NODE_ROLE_SERVER
	if role == logv1.NodeRole_NODE_ROLE_UNSPECIFIED {
		g.openUsualVotes(n)
	}
}

// openUsualVotes opens as many votes as the servers other than n lack for usualVoters.
func (g Group) openUsualVotes(n *logv1.Node) {
	missing := usualVoters - g.without(n.Id).count(shallVote)
	g.setOpen(n, max(g.open(), missing))
}

// Readmit makes a node of an earlier generation a server again, at a log index. The node keeps the
// role that it has in the backup, except that the first server always votes.
func (g Group) Readmit(n *logv1.Node, index uint64) {
	n.Server = joining
	n.ServerSince = index
	if len(g.Meta.Voters) == 0 {
		n.Demoted = false
		n.Standby = false
	} else if standsBy(n) {
		g.openUsualVotes(n)
	}
}

// Remove marks a server as leaving, and opens its vote. An error leaves all unchanged.
func (g Group) Remove(n *logv1.Node) *logv1.Error {
	others := g.without(n.Id)
	if stays(n) && others.count(stays) == 0 {
		return text.FailedPrecondition("", text.LastServer, n.Name)
	}

	isOnlyVoter := slices.Equal(g.Meta.Voters, []uint64{n.Id})
	isLastThatMayVote := mayVote(n) && others.count(mayVote) == 0
	if isOnlyVoter || isLastThatMayVote {
		mark.Reach("votes: a user removes the last server that votes or may vote")
		return text.FailedPrecondition("", text.OnlyVoter, n.Name)
	}

	open := g.open()
	if keepsVote(n) {
		open++
	}
	n.Server = leaving
	g.setOpen(n, open)
	return nil
}

// SetVote applies a user's promotion or demotion at a log index. Without an event, nothing has changed.
func (g Group) SetVote(n *logv1.Node, vote bool, index uint64) (VoteEvent, *logv1.Error) {
	switch {
	case n.Lost || !stays(n):
		return VoteEvent{}, text.FailedPrecondition("", text.VoteOfRemoved, n.Name)
	case vote:
		return g.promote(n, index)
	}
	return g.demote(n)
}

// promote requests a vote for a node. A host becomes a server.
func (g Group) promote(n *logv1.Node, index uint64) (VoteEvent, *logv1.Error) {
	isHost := n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED
	if !isHost && shallVote(n) {
		return VoteEvent{}, nil
	}

	if n.Server != voter && n.Absence != nil {
		return VoteEvent{}, text.FailedPrecondition("", text.PromoteSilent, n.Name)
	}
	if isHost {
		if err := g.checkNewServer(n); err != nil {
			return VoteEvent{}, err
		}
	}

	open := g.open()
	message := text.PromoteRequested
	if isHost {
		n.Server = joining
		n.ServerSince = index
		message = text.PromoteHostRequested
	} else if standsBy(n) {
		open--
	}

	n.Demoted = false
	n.Standby = false
	g.setOpen(n, open)
	return VoteEvent{Type: vocab.EventNodePromoted, Message: message.With()}, nil
}

// checkNewServer returns why a host can't become a server, or nil.
func (g Group) checkNewServer(n *logv1.Node) *logv1.Error {
	responds := !n.Host.GetSuspect() && n.Host.GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
	switch {
	case !responds || n.Address == "":
		return text.FailedPrecondition("", text.PromoteSilent, n.Name)
	case n.Host.GetFacts().GetHostOnly():
		return text.FailedPrecondition("", text.PromoteHostOnly, n.Name)
	case g.IsFull():
		return text.FailedPrecondition("", text.PromoteBeyondLimit, MaxServers)
	}
	return nil
}

// demote requests that a server does not vote. The vote is not opened for another server.
func (g Group) demote(n *logv1.Node) (VoteEvent, *logv1.Error) {
	if n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED {
		return VoteEvent{}, text.FailedPrecondition("", text.DemoteHost, n.Name)
	}
	if n.Demoted {
		return VoteEvent{}, nil
	}

	// The remaining voters must have a quorum.
	others := g.without(n.Id)
	remaining := others.count(keepsVote)
	if remaining == 0 {
		return VoteEvent{}, text.FailedPrecondition("", text.OnlyVoter, n.Name)
	}
	responding := remaining - others.count(isAbsentVoter)
	if n.Server == voter && responding <= remaining/2 {
		mark.Reach("votes: a demotion would leave no responding quorum")
		absent := others.Servers[slices.IndexFunc(others.Servers, isAbsentVoter)]
		return VoteEvent{}, text.FailedPrecondition("", text.DemoteLosesQuorum, n.Name, responding, remaining, absent.Name)
	}

	n.Demoted = true
	g.setOpen(n, g.open()) // n may have been the candidate for an open vote
	return VoteEvent{Type: vocab.EventNodeDemoted, Message: text.DemoteRequested.With()}, nil
}

// Follow updates a server that is not leaving to the Raft configuration in Meta.
func (g Group) Follow(n *logv1.Node) VoteEvent {
	before := n.Server
	switch {
	case slices.Contains(g.Meta.Voters, n.Id):
		n.Server = voter
	case slices.Contains(g.Meta.Learners, n.Id):
		n.Server = learner
	}

	hasGainedVote := before == learner && n.Server == voter
	if hasGainedVote {
		if n.Standby {
			g.setOpen(n, g.open()-1)
		}
		return VoteEvent{Type: vocab.EventVoteGained, Message: text.VoteGained.With(len(g.Meta.Voters))}
	}

	hasLostVote := before == voter && n.Server == learner
	if !hasLostVote {
		return VoteEvent{}
	}
	if n.Demoted {
		return VoteEvent{Type: vocab.EventVoteLost, Message: text.VoteGivenUp.With(len(g.Meta.Voters))}
	}

	// The voter has lost its vote by its absence, so another server may take it.
	n.Standby = true
	g.setOpen(n, g.open()+1)
	return VoteEvent{Type: vocab.EventVoteLost, Message: text.VoteOfAbsent.With(g.absenceLimit())}
}

// VoterSilence returns the nanoseconds without an answer after which a server is absent. A lost machine is
// absent before its host is shown as unreachable.
func VoterSilence(s *logv1.Settings) int64 {
	const leastMs = 1000
	return max(2*int64(s.GetRenewMs()), leastMs) * millisecond
}

func (g Group) absenceLimit() text.Millis { return text.Millis(g.Meta.Settings.GetServerAbsenceMs()) }

// Explain returns why a server has no vote or is losing it, as a marker of package text, or "".
func (g Group) Explain(n *logv1.Node) string {
	switch {
	case n.Server == logv1.ServerState_SERVER_STATE_UNSPECIFIED, !stays(n), keepsVote(n):
		return ""
	case n.Server == voter:
		return n.Name + " was demoted, and votes until the other voters have a quorum without it"
	case n.Demoted:
		return fmt.Sprintf("%s was demoted, and votes only after 'blixard node promote %s'", n.Name, n.Name)
	case AwaitsStart(n):
		return n.Name + " has not started as a server yet; the log of its daemon has the reason if that lasts"
	case n.Absence != nil:
		return n.Name + " has no vote, and does not respond"
	case n.Standby && g.open() == 0:
		return fmt.Sprintf("%s has no vote, and replaces a voter that is removed or has been absent for %s", n.Name, g.absenceLimit())
	case n.Standby && g.expectedVoters() < usualVoters && len(g.Meta.Voters) == 1:
		return n.Name + " votes when a third server has joined"
	}
	return n.Name + " votes when it has copied the state of the cluster"
}
