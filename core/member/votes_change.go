package member

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// RaftRole is the role of a server in the Raft configuration.
type RaftRole uint8

// The places that a change can give a server.
const (
	Learner RaftRole = iota + 1
	Voter
	Outside
)

// Leader is what only the leader has observed.
type Leader struct {
	ID uint64
	// Now is the logged time.
	Now uint64
	// HasCaughtUp reports whether a learner responds, and has nearly all of the log.
	HasCaughtUp func(id uint64) bool
	// HasQuorumWithout reports whether most other voters respond, and have the entry at an index.
	HasQuorumWithout func(id, index uint64) bool
	// IsSilent reports whether a server has not responded to this leader for some time.
	IsSilent func(id uint64) bool
}

// Next returns the next change of the Raft configuration, or id 0. A leaving voter goes before
// its replacement votes, and a demoted voter after it.
func (g Group) Next(l Leader) (id uint64, to RaftRole) {
	steps := []struct {
		to    RaftRole
		isDue func(Group, Leader, *logv1.Node) bool
	}{
		{Outside, Group.isRemovalDue},
		{Learner, Group.isJoinDue},
		{Voter, Group.isPromotionDue},
		{Learner, Group.isDemotionDue},
	}
	for _, step := range steps {
		for _, n := range g.Servers {
			if step.isDue(g, l, n) {
				return n.Id, step.to
			}
		}
	}
	return 0, 0
}

// isRemovalDue is also true for a server that is not in the configuration yet. The removal deletes it
// from the state, and undoes a pending entry that adds it.
func (Group) isRemovalDue(l Leader, n *logv1.Node) bool {
	return !stays(n) && l.HasQuorumWithout(n.Id, n.Revision)
}

func (g Group) isJoinDue(_ Leader, n *logv1.Node) bool {
	isConfigured := slices.Contains(g.Meta.Voters, n.Id) || slices.Contains(g.Meta.Learners, n.Id)
	return n.Server == joining && !AwaitsStart(n) && !isConfigured
}

func (g Group) isPromotionDue(l Leader, n *logv1.Node) bool {
	if !g.mayGainVote(n) || !l.HasCaughtUp(n.Id) {
		return false
	}
	if !n.Standby || len(g.Meta.Voters) > 1 {
		return true
	}

	// The only voter can't give up its vote before another server has one.
	leaderKeepsVote := slices.ContainsFunc(g.Servers, func(s *logv1.Node) bool { return s.Id == l.ID && mayVote(s) })
	if !leaderKeepsVote {
		mark.Reach("votes: the only voter leaves its vote to a standby server")
		return true
	}

	// Two voters stop when either is lost, so a third must be ready.
	isReadyToVote := func(other *logv1.Node) bool {
		hasVoteLeft := !other.Standby || g.open() > 1 // n takes one of the open votes
		return g.mayGainVote(other) && l.HasCaughtUp(other.Id) && hasVoteLeft
	}
	return slices.ContainsFunc(g.without(n.Id).Servers, isReadyToVote)
}

func (g Group) isDemotionDue(l Leader, n *logv1.Node) bool {
	if !g.mayLoseVote(n, l.Now) {
		return false
	}

	// Without a quorum of the remaining voters, the cluster could commit nothing after the change.
	if !l.HasQuorumWithout(n.Id, n.Revision) {
		return false
	}
	if n.Demoted {
		return true
	}

	// The recorded absence may be outdated, so this leader must have observed the silence too.
	if !l.IsSilent(n.Id) {
		mark.Reach("votes: a voter is overdue only by its recorded absence")
		return false
	}

	canReplace := func(s *logv1.Node) bool { return standsBy(s) && l.HasCaughtUp(s.Id) }
	return slices.ContainsFunc(g.Servers, canReplace)
}

// mayGainVote reports whether the state permits a server to become a voter.
func (g Group) mayGainVote(n *logv1.Node) bool {
	if n.Server != learner || n.Demoted {
		return false
	}
	return !n.Standby || g.open() > 0
}

// mayLoseVote reports whether the state permits a voter to become a learner at a logged time.
func (g Group) mayLoseVote(n *logv1.Node, now uint64) bool {
	if n.Server != voter || g.without(n.Id).count(keepsVote) == 0 {
		return false
	}
	if n.Demoted {
		return true
	}

	isOverdue := n.Absence != nil && now >= n.Absence.LoggedTime+uint64(g.absenceLimit())*millisecond
	return isOverdue && g.count(standsBy) > 0
}
