package mutants

import (
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/voters"
	"github.com/blixard/blixard/sim/world"
)

var voteBugs = []Mutant{
	{
		Name: "DemotedVotesAgain", What: "the leader promotes a server that a user has demoted",
		Caught: []string{voters.GainsVote}, Harder: sim.Voting,
	},
	{
		Name: "StandbyVotesAtOnce", What: "a standby server gets a vote although none is open",
		Caught: []string{voters.GainsVote}, Harder: sim.Voting,
	},
	{
		Name: "EmptyLearnerVotes", What: "a server gets its vote before it has the state",
		Caught: []string{voters.GainsVote}, Harder: sim.Voting,
	},
	{
		Name: "VoterReplacedEarly", What: "an absent voter is replaced after half the time",
		Caught: []string{voters.LosesVote}, Harder: sim.Voting,
	},
	{
		Name: "AbsenceNeverEnds", What: "a server that has returned stays absent",
		Caught: []string{atRest, voters.LosesVote}, Harder: sim.Voting,
	},
	{
		Name: "StalePromotionApplied", What: "a promotion that follows a demotion in the log is applied",
		Caught: []string{voters.GainsVote}, Story: demotionOvertakesPromotion,
	},
	{
		Name: "DemotionIgnoresQuorum", What: "the leader takes the vote of a server that the quorum needs",
		Caught: []string{quorum}, Story: demotionBesideFailedVoter,
	},
	{
		Name: "RemovedVoterNotReplaced", What: "the removal of a voter opens no vote",
		Caught: []string{atRest}, Story: replacementJoinsFirst, Config: oneSpare,
	},
}

var oneSpare = sim.Config{Spares: 1, Settings: &logv1.Settings{LongLeaseMs: 20_000}}

func hasVote(s *sim.Story, m *world.Machine) bool { return slices.Contains(s.Newest.Meta.Voters, m.ID) }

// A replacement joins while a voter is lost, and votes only after the removal of that voter.
func replacementJoinsFirst(s *sim.Story) {
	spare := s.Machines[3]
	s.Inject(fault.Substitute{Node: 3, Remove: 1, For: time.Minute})
	if s.Wait(50 * time.Second); !spare.Server || !spare.IsMember || hasVote(s, spare) {
		s.Fail(atRest, "%s has not joined as a server without a vote", spare.Name)
	}
	if s.Wait(time.Minute); !hasVote(s, spare) {
		s.Fail(atRest, "%s has not replaced the removed voter", spare.Name)
	}
	s.Heal()
	s.CheckEnd()
}

// A voter fails, and another is demoted before the cluster has noticed the failure.
func demotionBesideFailedVoter(s *sim.Story) {
	leader := s.Leader()
	failed := s.Another(leader)
	s.Inject(fault.PowerLoss{Node: failed.Number(), For: time.Minute})
	s.MustDo(client.Demote, s.Another(leader, failed).NodeName, nil)
	if s.Wait(30 * time.Second); s.Leader() == nil {
		s.Fail(quorum, "two of three servers run, and the cluster has no leader")
	}
	s.Heal()
	s.CheckEnd()
}

// The leader proposes a promotion while the demotion of that server is in its log, but not committed.
func demotionOvertakesPromotion(s *sim.Story) {
	leader := s.Leader()
	m := s.Another(leader)
	s.Inject(fault.DiskSlow{Node: s.Another(leader, m).Number(), Times: 200, For: time.Minute})
	for i := range 12 {
		s.MustDo(client.Demote, m.NodeName, nil)
		s.Until("it has no vote", time.Minute, func() bool { return !hasVote(s, m) })
		s.Wait(time.Second)
		s.Submit(client.Promote, m.NodeName, nil)
		s.Wait(time.Duration(1+i%4) * 50 * time.Millisecond)
		s.Submit(client.Demote, m.NodeName, nil)
		s.Wait(2 * time.Second)
	}
	s.Heal()
	s.CheckEnd()
}
