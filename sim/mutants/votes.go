package mutants

import (
	"slices"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

func hasVote(s *sim.Story, m *world.Machine) bool { return slices.Contains(s.Newest.Meta.Voters, m.ID) }

// A voter fails, and another is demoted before the cluster has noticed the failure.
func demotionBesideFailedVoter(s *sim.Story) {
	leader := s.Leader()
	failed := s.Another(leader)
	s.Inject(fault.PowerLoss{Node: failed.Number(), For: time.Minute})
	s.MustDo(client.Demote, s.Another(leader, failed).NodeName, nil)

	s.Wait(30 * time.Second)
	if s.Leader() == nil {
		s.Fail(quorum, "two of three servers run, and the cluster has no leader")
	}
	s.Heal()
	s.CheckEnd()
}

// A promotion is due while the demotion of that server is in the log, but not committed.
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
