package mutants

import (
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// Two hosts join with one invitation. In between, another machine tries the name of the first.
func hostsShareInvitation(s *sim.Story) {
	s.Clients.Workload.Intruders = true // machines join with invitations
	join := func(m *world.Machine) {
		s.Inject(fault.Join{Node: m.Number()})
		s.Until(m.Name+" has joined", time.Minute, func() bool { return m.IsMember })
	}
	first := s.Machines[len(s.Machines)-3]
	second := s.Machines[len(s.Machines)-1] // the spare between them is a server

	join(first)
	open := s.View().Tokens()
	require(s, "the invitation is still open", len(open) == 1)

	namesake := client.NewOperation(&logv1.AddNodeOp{
		Name: first.NodeName, AnyName: true, Address: "namesake", Host: true, MaxClusterVersion: cluster.MaxClusterVersion,
	})
	namesake.Verb = client.Access
	namesake.Command.Credential = &logv1.Credential{Key: "key-of-namesake", Token: open[0].Hash}
	require(s, "the namesake is refused", s.Do(namesake).Error.GetReason() == text.NameNotInvited.Name)

	join(second)
	require(s, "the second host has used the same invitation", s.Counts["SharedInvitation"] == 1)
	s.Heal()
	s.CheckEnd()
}
