package mutants

import (
	"testing"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// The host is not really off, and cancels each confirmation by returning.
func TestOperatorGivesUpAfterCancelledConfirmations(t *testing.T) {
	result := sim.RunStory(twoHosts, func(s *sim.Story) {
		host := s.Machines[1]
		runOnHost(s, host, "a", sim.WaitVM())
		operator := s.Clients.Operator(host)
		operator.StartTask(func() { operator.ConfirmOff(host.ID, operator.EndTask) })

		for range 5 {
			// A refused confirmation would trigger the comeback too, so the host must be suspect first.
			isolation := fault.Isolate{Node: host.Number(), For: time.Hour}
			s.Inject(isolation)
			awaitSuspect(s, host)
			s.Inject(fault.Comeback{Node: host.Number(), Kind: "confirm_off", Commit: 3 * time.Second})
			s.EndFaultsNamed(fault.String(isolation))
			s.Wait(time.Minute)
		}
	})
	if result.Failure == nil || result.Failure.Promise != client.ConfirmationHolds {
		t.Errorf("the failure is %+v, want %q", result.Failure, client.ConfirmationHolds)
	}
}

// The Raft heartbeats of a frozen leader keep arriving for longer than a write may take, so the others start no election.
func TestQuorumWaitsForHeartbeatsOfFrozenLeader(t *testing.T) {
	result := sim.RunStory(sim.Config{}, func(s *sim.Story) {
		leader := s.Leader()
		first := s.Another(leader)
		second := s.Another(leader, first)

		// The lag grows slowly, so that no gap between two heartbeats reaches the election timeout.
		for lag := time.Duration(0); lag < 33*time.Second; lag += 50 * time.Millisecond {
			s.Net.Lag[first.Index] = lag
			s.Net.Lag[second.Index] = lag
			s.Wait(100 * time.Millisecond)
		}
		clear(s.Net.Lag)

		s.Heal()
		s.Inject(fault.Freeze{Node: leader.Number(), For: time.Hour})
		s.StillBroken = []*world.Machine{leader}
		s.Checkers.CheckQuorum()

		write := s.Clients.History[len(s.Clients.History)-1]
		require(s, "the heartbeats have delayed the write beyond its usual limit", time.Duration(write.Return-write.Call) > 30*time.Second)
	})
	if failure := result.Failure; failure != nil {
		t.Errorf("%s: %s", failure.Promise, failure.Text)
	}
}
