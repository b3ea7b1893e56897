package sim

import (
	"testing"
	"time"

	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// A server is removed while another of the three is down. The server stays until the remaining ones
// have a quorum without it.
func TestServerLeavesWhileAnotherIsDown(t *testing.T) {
	s := newStory(t, Config{})
	down := s.Machines[1]
	leaver := s.Machines[2]
	s.Inject(fault.PowerLoss{Node: world.Number(down.Index), For: 2 * time.Minute})
	s.RunFor(10 * time.Second)
	s.MustDo(client.RemoveNode, leaver.NodeName, nil)
	for range 20 {
		s.RunFor(4 * time.Second)
		s.MustDo(client.Get, "a", nil)
	}
	s.Until("it has left", 3*time.Minute, func() bool { return s.View() != nil && s.View().NodeByName(leaver.NodeName) == nil })
	s.MustDo(client.Create, "a", ReplaceVM())
	s.Heal()
	s.CheckEnd()
}
