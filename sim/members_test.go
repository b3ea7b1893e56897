package sim

import (
	"testing"
	"time"
)

// A server is removed while another of the three is down. The server stays until the remaining ones
// have a quorum without it.
func TestServerLeavesWhileAnotherIsDown(t *testing.T) {
	s := newStory(t, Config{})
	down, leaver := s.machines[1], s.machines[2]
	s.Strike(PowerLoss{N(down.Index), 2 * time.Minute})
	s.RunFor(10 * time.Second)
	s.Order(RemoveMember, leaver.nodeName, nil)
	for range 20 {
		s.RunFor(4 * time.Second)
		s.Order(Get, "a", nil)
	}
	s.Until("it has left", 3*time.Minute, func() bool { return s.View() != nil && s.View().NodeByName(leaver.nodeName) == nil })
	s.Order(Create, "a", ReplaceVM())
	s.Heal()
	s.Rest()
}
