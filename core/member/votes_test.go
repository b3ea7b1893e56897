package member

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// The servers of these tests are absent from logged time 0, and may be replaced at overdue.
const (
	absenceMs = 1000
	overdue   = absenceMs * 1_000_000
)

// serverGroup returns a group with open votes, from a list such as "voter, absent voter, standby learner".
// The ids of the servers count from 1.
func serverGroup(servers string, open uint32) Group {
	group := Group{Meta: &logv1.Meta{VoterVacancies: open, Settings: &logv1.Settings{ServerAbsenceMs: absenceMs}}}
	for i, description := range strings.Split(servers, ",") {
		node := &logv1.Node{Id: uint64(i + 1), Name: fmt.Sprint("server-", i+1)}
		words := strings.Fields(description)
		for _, word := range words {
			switch word {
			case "voter":
				node.Server = voter
				group.Meta.Voters = append(group.Meta.Voters, node.Id)
			case "learner":
				node.Server = learner
				group.Meta.Learners = append(group.Meta.Learners, node.Id)
			case "joining":
				node.Server = joining
			case "unstarted":
				node.ServerSince = 100
			case "standby":
				node.Standby = true
			case "demoted":
				node.Demoted = true
			case "absent":
				node.Absence = &logv1.Absence{}
			case "leaving": // applied below, because the server keeps its place in the Raft configuration
			default:
				panic("unknown word " + word)
			}
		}
		if slices.Contains(words, "leaving") {
			node.Server = leaving
		}
		group.Servers = append(group.Servers, node)
	}
	return group
}

// fakeLeader has the observations of server 1. With the zero value, the learners have caught up, the
// other voters have a quorum, and an absent server is silent and overdue.
type fakeLeader struct {
	lagging                            uint64
	lacksQuorum, getsResponse, isEarly bool
}

func (f fakeLeader) leader() Leader {
	leader := Leader{
		ID:               1,
		Now:              overdue,
		HasCaughtUp:      func(id uint64) bool { return id != f.lagging },
		HasQuorumWithout: func(_, _ uint64) bool { return !f.lacksQuorum },
		IsSilent:         func(uint64) bool { return !f.getsResponse },
	}
	if f.isEarly {
		leader.Now--
	}
	return leader
}

// wantRefusal checks the reason of an error. A nil template stands for success.
func wantRefusal(t *testing.T, err *logv1.Error, want *text.Template) {
	t.Helper()
	reason := ""
	if want != nil {
		reason = want.Name
	}
	if err.GetReason() != reason {
		t.Errorf("got the error %v, want the reason %q", err, reason)
	}
}

func wantOpenVotes(t *testing.T, group Group, want uint32) {
	t.Helper()
	if got := group.Meta.VoterVacancies; got != want {
		t.Errorf("%d votes are open, want %d", got, want)
	}
}

func TestNextChangeOfVoters(t *testing.T) {
	const replaceable = "voter, voter, absent voter, standby learner"
	for _, c := range []struct {
		name, servers string
		open          uint32
		leader        fakeLeader
		wantID        uint64 // 0 for no change
		wantPlace     RaftRole
	}{
		{name: "a new server becomes a learner first", servers: "voter, joining", wantID: 2, wantPlace: Learner},
		{name: "a promoted host must start as a server first", servers: "voter, unstarted joining"},
		{name: "a learner votes when it has caught up", servers: "voter, learner", wantID: 2, wantPlace: Voter},
		{name: "a lagging learner gets no vote", servers: "voter, learner", leader: fakeLeader{lagging: 2}},
		{name: "a demoted learner gets no vote", servers: "voter, demoted learner"},

		{name: "a standby server needs an open vote", servers: "voter, voter, standby learner"},
		{name: "a standby server fills an open vote", servers: "voter, voter, standby learner", open: 1, wantID: 3, wantPlace: Voter},
		{name: "the second server waits for a third", servers: "voter, standby learner", open: 2},
		{name: "the second server waits while the third lags", servers: "voter, standby learner, standby learner", open: 2, leader: fakeLeader{lagging: 3}},
		{name: "the second server waits unless the third can vote too", servers: "voter, standby learner, standby learner", open: 1},
		{name: "the second server votes when the third is ready", servers: "voter, standby learner, standby learner", open: 2, wantID: 2, wantPlace: Voter},
		{name: "the successor of the only voter needs no third server", servers: "leaving voter, standby learner", open: 1, leader: fakeLeader{lacksQuorum: true}, wantID: 2, wantPlace: Voter},

		{name: "a leaving voter goes before its replacement votes", servers: "voter, learner, leaving voter", wantID: 3, wantPlace: Outside},
		{name: "a removal needs a quorum of the others", servers: "voter, voter, leaving voter", leader: fakeLeader{lacksQuorum: true}},
		{name: "a demoted voter becomes a learner", servers: "voter, demoted voter", wantID: 2, wantPlace: Learner},
		{name: "a demoted voter stays until its replacement votes", servers: "voter, demoted voter, learner", wantID: 3, wantPlace: Voter},
		{name: "a demotion needs a quorum of the others", servers: "voter, demoted voter", leader: fakeLeader{lacksQuorum: true}},

		{name: "an overdue voter loses its vote before the replacement gets one", servers: replaceable, wantID: 3, wantPlace: Learner},
		{name: "an absent voter keeps its vote until the limit", servers: replaceable, leader: fakeLeader{isEarly: true}},
		{name: "an absent voter keeps its vote if it responds to this leader", servers: replaceable, leader: fakeLeader{getsResponse: true}},
		{name: "an absent voter keeps its vote while the replacement lags", servers: replaceable, leader: fakeLeader{lagging: 4}},
		{name: "an absent voter keeps its vote without a replacement", servers: "voter, voter, absent voter"},
	} {
		t.Run(c.name, func(t *testing.T) {
			id, place := serverGroup(c.servers, c.open).Next(c.leader.leader())
			if id != c.wantID || place != c.wantPlace {
				t.Errorf("got server %d to place %d, want server %d to place %d", id, place, c.wantID, c.wantPlace)
			}
		})
	}
}

func TestRemoveFirstServer(t *testing.T) {
	for _, c := range []struct {
		name, servers string
		want          *text.Template
		wantOpen      uint32
	}{
		{"the last server stays", "voter", text.LastServer, 0},
		{"the only voter stays", "voter, standby learner", text.OnlyVoter, 0},
		{"a voter stays if all others are demoted", "voter, demoted voter", text.OnlyVoter, 0},
		{"a vote opens for a standby server", "voter, voter, standby learner", nil, 1},
		{"no vote opens without a candidate", "voter, voter, voter", nil, 0},
		{"a learner has no vote to open", "learner, voter, standby learner", nil, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			group := serverGroup(c.servers, 0)
			first := group.Servers[0]
			wantRefusal(t, group.Remove(first), c.want)
			wantOpenVotes(t, group, c.wantOpen)
			if isLeaving := first.Server == leaving; isLeaving != (c.want == nil) {
				t.Errorf("the server is %v", first.Server)
			}
		})
	}
}

func TestSetVoteOfFirstServer(t *testing.T) {
	const (
		promote = true
		demote  = false
	)
	for _, c := range []struct {
		name, servers string
		vote          bool
		want          *text.Template
		wantShallVote bool
	}{
		{"a promoted standby server needs no open vote", "standby learner, voter", promote, nil, true},
		{"a promotion undoes a demotion", "demoted learner, voter", promote, nil, true},
		{"an absent learner is not promoted", "absent standby learner, voter", promote, text.PromoteSilent, false},
		{"a leaving server is not promoted", "leaving learner, voter", promote, text.VoteOfRemoved, false},
		{"a voter is demoted if the others have a quorum", "voter, voter, voter", demote, nil, false},
		{"the only voter is not demoted", "voter, learner", demote, text.OnlyVoter, true},
		{"half of the remaining voters are not a quorum", "voter, voter, absent voter", demote, text.DemoteLosesQuorum, true},
		{"the demotion of a learner needs no quorum", "learner, voter, absent voter", demote, nil, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			group := serverGroup(c.servers, 0)
			first := group.Servers[0]
			_, err := group.SetVote(first, c.vote, 9)
			wantRefusal(t, err, c.want)
			if got := shallVote(first); got != c.wantShallVote {
				t.Errorf("shallVote is %t, want %t", got, c.wantShallVote)
			}
		})
	}
}

func TestOpenVotesFollowRaftConfiguration(t *testing.T) {
	for _, c := range []struct {
		name, servers    string
		voters, learners []uint64 // after a change of server 1
		open, wantOpen   uint32
	}{
		{"a standby server uses an open vote", "standby learner, voter, standby learner", []uint64{1, 2}, []uint64{3}, 1, 0},
		{"another learner uses no open vote", "learner, voter, standby learner", []uint64{1, 2}, []uint64{3}, 1, 1},
		{"the vote of an absent server opens", "absent voter, voter, standby learner", []uint64{2}, []uint64{1, 3}, 0, 1},
		{"the vote of a demoted server does not open", "demoted voter, voter, standby learner", []uint64{2}, []uint64{1, 3}, 0, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			group := serverGroup(c.servers, c.open)
			group.Meta.Voters = c.voters
			group.Meta.Learners = c.learners
			group.Follow(group.Servers[0])
			wantOpenVotes(t, group, c.wantOpen)
		})
	}
}

func TestInvitedRole(t *testing.T) {
	const (
		server  = logv1.NodeRole_NODE_ROLE_SERVER
		standby = logv1.NodeRole_NODE_ROLE_STANDBY
		host    = logv1.NodeRole_NODE_ROLE_HOST
	)
	for _, c := range []struct {
		name, servers string
		asked, want   logv1.NodeRole
	}{
		{"a healthy cluster grants the requested role", "voter, voter, voter", server, server},
		{"a new server stands by for an absent voter", "voter, voter, absent voter", server, standby},
		{"an absent voter needs only one replacement", "voter, voter, absent voter, standby learner", server, server},
		{"an absent standby server is not a replacement", "voter, voter, absent voter, absent standby learner", server, standby},
		{"a host does not replace a voter", "voter, voter, absent voter", host, host},
	} {
		t.Run(c.name, func(t *testing.T) {
			if got := serverGroup(c.servers, 0).InvitedRole(c.asked); got != c.want {
				t.Errorf("got %v, want %v", got, c.want)
			}
		})
	}
}
