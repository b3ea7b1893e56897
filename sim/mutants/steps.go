package mutants

import (
	"time"

	"google.golang.org/protobuf/proto"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// This file has the steps that stories of several subjects share.

// storyContinues is broken if a step of a story does not have the effect that the next ones need.
const storyContinues = "a story continues"

// mustSend sends a request, and fails the story if it is refused.
func mustSend(s *sim.Story, request proto.Message) {
	if op := s.Do(client.NewOperation(request)); op.Error != nil {
		s.Fail(storyContinues, "%v: %v", op, op.Error)
	}
}

// requireAnswer sends a request, and fails the story unless it is refused for a reason, or accepted with "".
func requireAnswer(s *sim.Story, request proto.Message, reason string) {
	if op := s.Do(client.NewOperation(request)); op.Error.GetReason() != reason {
		s.Fail(storyContinues, "%v: %v, want %q", op, op.Error, reason)
	}
}

// machinesExcept returns all other machines.
func machinesExcept(s *sim.Story, except *world.Machine) (others []*world.Machine) {
	for _, m := range s.Machines {
		if m != except {
			others = append(others, m)
		}
	}
	return others
}

func cordonOthers(s *sim.Story, host *world.Machine) {
	for _, other := range machinesExcept(s, host) {
		s.MustDo(client.Cordon, other.Name, nil)
	}
}

func uncordonOthers(s *sim.Story, host *world.Machine) {
	for _, other := range machinesExcept(s, host) {
		s.MustDo(client.Uncordon, other.Name, nil)
	}
}

// runOnHost starts a VM on a machine, and leaves it free to fail over.
func runOnHost(s *sim.Story, host *world.Machine, name string, spec *blixardv1.VMSpec) *world.Guest {
	cordonOthers(s, host)
	s.MustDo(client.Create, name, spec)
	uid, _ := s.AwaitRunning(name)
	uncordonOthers(s, host)
	return s.RunningGuests[uid][0]
}

func delayIncoming(s *sim.Story, m *world.Machine, d time.Duration) {
	for _, other := range machinesExcept(s, m) {
		s.Inject(fault.Clog{From: other.Number(), To: m.Number(), For: d})
	}
}

func delayOutgoing(s *sim.Story, m *world.Machine, d time.Duration) {
	for _, other := range machinesExcept(s, m) {
		s.Inject(fault.Clog{From: m.Number(), To: other.Number(), For: d})
	}
}

func dropIncoming(s *sim.Story, m *world.Machine, d time.Duration) {
	for _, other := range machinesExcept(s, m) {
		s.Inject(fault.OneWay{From: other.Number(), To: m.Number(), For: d})
	}
}

func dropOutgoing(s *sim.Story, m *world.Machine, d time.Duration) {
	for _, other := range machinesExcept(s, m) {
		s.Inject(fault.OneWay{From: m.Number(), To: other.Number(), For: d})
	}
}

// cutLink drops all messages between two machines.
func cutLink(s *sim.Story, a, b *world.Machine, d time.Duration) {
	s.Inject(fault.OneWay{From: a.Number(), To: b.Number(), For: d})
	s.Inject(fault.OneWay{From: b.Number(), To: a.Number(), For: d})
}

// awaitRunningOn waits until the VM a runs on a machine.
func awaitRunningOn(s *sim.Story, m *world.Machine) {
	s.Until("the VM runs on "+m.Name, 2*time.Minute, func() bool {
		_, host := s.Running("a")
		return host == m
	})
}

// stopVM stops the VM a, and waits until its host has confirmed that.
func stopVM(s *sim.Story) {
	s.MustDo(client.Stop, "a", nil)
	s.Until("the VM has stopped", time.Minute, func() bool { return s.Newest.VMs["a"].Deallocated })
}
