package cluster

import (
	"slices"
	"testing"

	"github.com/blixard/blixard/core/member"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

const (
	roleServer  = logv1.NodeRole_NODE_ROLE_SERVER
	roleStandby = logv1.NodeRole_NODE_ROLE_STANDBY
	roleHost    = logv1.NodeRole_NODE_ROLE_HOST
)

// votingScene returns a cluster in which "server" and the named nodes vote.
func votingScene(t *testing.T, names ...string) *scene {
	s := newScene(t)
	for _, name := range names {
		s.joinAs(name, roleServer)
	}
	s.wantVoters(append([]string{"server"}, names...)...)
	return s
}

func (s *scene) joinAs(name string, role logv1.NodeRole) {
	s.t.Helper()
	s.accept(sentBy(s.invitation(role), nodeOp(name, true, true)))
}

func (s *scene) markAbsent(name string, absent bool) {
	s.apply(&logv1.AbsenceOp{NodeId: s.id(name), Absent: absent})
}

// changeVotes makes the next change of a leader that reaches all servers that are not absent, some time after the
// last entry. The result is false if no change is due.
func (s *scene) changeVotes(afterMs uint64) bool {
	responds := func(id uint64) bool { return s.Node(id).Absence == nil }
	now := s.Meta().LoggedTime + afterMs*1e6
	id, to := s.Voting().Next(member.Leader{
		ID: s.Meta().Voters[0], Now: now, HasCaughtUp: responds,
		HasQuorumWithout: func(_, _ uint64) bool { return true }, IsSilent: func(id uint64) bool { return !responds(id) },
	})
	if id == 0 {
		return false
	}
	lists := map[member.RaftRole][]uint64{}
	for place, list := range map[member.RaftRole][]uint64{member.Voter: s.Meta().Voters, member.Learner: s.Meta().Learners} {
		lists[place] = slices.DeleteFunc(slices.Clone(list), func(other uint64) bool { return other == id })
	}
	lists[to] = append(lists[to], id)
	s.index++
	s.Reconfigure(s.index, s.term, lists[member.Voter], lists[member.Learner], &logv1.Command{LoggedTime: now})
	return true
}

// wantVoters makes all changes that are due, and compares the voters.
func (s *scene) wantVoters(want ...string) {
	s.t.Helper()
	for s.changeVotes(0) {
	}
	var got []string
	for _, id := range s.Meta().Voters {
		got = append(got, s.Node(id).Name)
	}
	if !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		s.t.Fatalf("the voters are %v, want %v", got, want)
	}
}

func (s *scene) wantExplained(name, want string) {
	s.t.Helper()
	wantEqual(s.t, s.Voting().Explain(s.NodeByName(name)), want)
}

func TestReplacementStandsByUntilTheVoterIsRemoved(t *testing.T) {
	for _, rest := range [][]string{{"bee"}, {"bee", "cat", "dog"}} {
		for _, role := range []logv1.NodeRole{0, roleServer} {
			s := votingScene(t, append([]string{"ant"}, rest...)...)
			rest := append([]string{"server"}, rest...)
			early := s.invitation(0)
			s.markAbsent("ant", true)
			s.wantEvents(event{"ServerAbsent", "", "ant", text.ServerAbsent.With()})
			c := s.invitation(role)
			wantEqual(t, s.token(c.Token).NodeRole, roleStandby)
			s.accept(sentBy(early, nodeOp("early", true, true)))
			s.joinAs("host", roleHost)

			late := s.fork() // the machine joins after the removal
			late.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
			late.accept(sentBy(c, nodeOp("new", true, true)))
			late.wantVoters(append(rest, "new")...)

			s.accept(sentBy(c, nodeOp("new", true, true)))
			s.joinAs("later", 0)
			s.wantVoters(append(rest, "ant")...)
			s.wantExplained("new", "new has no vote, and replaces a voter that is removed or has been absent for 10m")
			s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
			s.wantVoters(append(rest, "new")...)
			s.wantEvents(event{"VoteGained", "", "new", text.VoteGained.With(len(rest) + 1)})
			for _, name := range []string{"early", "host", "later"} {
				s.wantNode(name, fields{"Server": nil})
			}
		}
	}
}

func TestShrunkClusterDoesNotGrowByItself(t *testing.T) {
	s := votingScene(t, "ant", "bee", "cat")
	s.accept(&logv1.RemoveNodeOp{Name: "cat"})
	s.joinAs("new", roleStandby)
	s.wantVoters("server", "ant", "bee")
}

func TestAbsentVoterIsReplacedInTwoChanges(t *testing.T) {
	s := votingScene(t, "ant", "bee")
	s.joinAs("host", roleHost)
	s.markAbsent("ant", true)
	wantEqual(t, s.changeVotes(3_600_000), false)
	s.joinAs("new", 0)
	s.markAbsent("new", true)
	s.wantVoters("server", "ant", "bee")
	wantEqual(t, s.changeVotes(3_600_000), false)
	s.markAbsent("new", false)
	left := 600_000 - (s.Meta().LoggedTime-s.NodeByName("ant").Absence.LoggedTime)/1e6
	wantEqual(t, s.changeVotes(left-1), false)
	wantEqual(t, s.changeVotes(left), true)
	wantEqual(t, len(s.Meta().Voters), 2)
	s.wantEvents(event{"VoteLost", "", "ant", text.VoteOfAbsent.With("10m")})
	s.wantVoters("server", "bee", "new")
	s.markAbsent("ant", false)
	s.wantVoters("server", "bee", "new")
	s.accept(&logv1.RemoveNodeOp{Name: "bee"})
	s.wantVoters("server", "ant", "new")
}

func TestDemotedServerNeverVotesByItself(t *testing.T) {
	s := votingScene(t, "ant", "bee", "cat")
	s.joinAs("new", roleStandby)
	s.accept(&logv1.SetVoterOp{Name: "cat"})
	s.wantEvents(event{"NodeDemoted", "", "cat", text.DemoteRequested.With()})
	s.wantExplained("cat", "cat was demoted, and votes until the other voters have a quorum without it")
	s.wantVoters("server", "ant", "bee")
	s.ignore(&logv1.SetVoterOp{Name: "cat"})
	s.accept(&logv1.SetVoterOp{Name: "new"})
	s.markAbsent("ant", true)
	wantEqual(t, s.changeVotes(3_600_000), false)
	s.accept(&logv1.RemoveNodeOp{Name: "ant", Lost: true})
	s.wantVoters("server", "bee")
	s.wantExplained("cat", "cat was demoted, and votes only after 'blixard node promote cat'")
	s.accept(&logv1.SetVoterOp{Name: "cat", Vote: true})
	s.wantVoters("server", "bee", "cat")
}

func TestDemotionKeepsTheQuorum(t *testing.T) {
	s := votingScene(t, "ant", "bee")
	s.markAbsent("ant", true)
	s.refuse(&logv1.SetVoterOp{Name: "bee"}, codePrecondition, text.DemoteLosesQuorum, "bee", 1, 2, "ant")
	s.accept(&logv1.SetVoterOp{Name: "ant"})
	s.accept(&logv1.SetVoterOp{Name: "bee"})
	s.refuse(&logv1.SetVoterOp{Name: "server"}, codePrecondition, text.OnlyVoter, "server")
	s.refuse(&logv1.RemoveNodeOp{Name: "server"}, codePrecondition, text.OnlyVoter, "server")
	s.wantVoters("server")
	s.refuse(&logv1.SetVoterOp{Name: "ant", Vote: true}, codePrecondition, text.PromoteSilent, "ant")
	s.accept(&logv1.RemoveNodeOp{Name: "bee"})
	s.refuse(&logv1.SetVoterOp{Name: "bee", Vote: true}, codePrecondition, text.VoteOfRemoved, "bee")
	s.refuse(&logv1.SetVoterOp{Name: "cat"}, codeNotFound, text.NodeNotFound, "cat")
}

func TestPromotedHostVotesAfterItHasStartedAsServer(t *testing.T) {
	s := newScene(t, "ant")
	op := &logv1.SetVoterOp{Name: "ant", Vote: true}
	s.refuse(&logv1.SetVoterOp{Name: "ant"}, codePrecondition, text.DemoteHost, "ant")
	silent := s.fork()
	limited := s.fork()
	full := s.fork()
	silent.suspect("ant", true)
	silent.refuse(op, codePrecondition, text.PromoteSilent, "ant")
	limited.changeFacts("ant", fields{"HostOnly": true})
	limited.refuse(op, codePrecondition, text.PromoteHostOnly, "ant")
	for _, name := range []string{"b", "c", "d", "e", "f", "g"} {
		full.joinAs(name, roleServer)
	}
	full.refuse(op, codePrecondition, text.PromoteBeyondLimit, member.MaxServers)

	s.accept(op)
	s.wantNode("ant", fields{"Server": serverJoining, "ServerSince": s.index})
	s.wantVoters("server")
	s.wantExplained("ant", "ant has not started as a server yet; the log of its daemon has the reason if that lasts")
	s.apply(&logv1.SetAddressOp{NodeId: s.id("ant"), Start: 7})
	s.wantVoters("server", "ant")
}

func TestRolesSurviveRestore(t *testing.T) {
	s := votingScene(t, "ant", "bee", "cat", "dog")
	s.joinAs("new", roleStandby)
	s.accept(&logv1.SetVoterOp{Name: "ant"})
	s.accept(&logv1.SetVoterOp{Name: "bee"})
	s.markAbsent("cat", true)
	s.wantVoters("server", "cat", "dog")
	generation := s.Meta().Generation
	s.index += RestoreGap - 1
	wantAccepted(t, s.apply(&logv1.RestoreOp{NodeId: s.id("ant"), Node: nodeOp("ant", true, true)}))
	s.configure([]string{"ant"})
	for _, name := range []string{"bee", "cat", "dog", "new"} {
		s.accept(&logv1.ReadmitOp{NodeId: s.id(name), Generation: generation, Node: nodeOp(name, true, true)})
		s.apply(&logv1.SetAddressOp{NodeId: s.id(name), Start: 7})
	}
	s.wantVoters("ant", "cat", "dog")
}
