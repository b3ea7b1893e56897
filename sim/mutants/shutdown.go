package mutants

import (
	"slices"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// The promises about the shutdown of a machine.
const (
	endsGuests = "a shutdown ends every guest"
	grace      = "a guest gets its grace period"
	handsOver  = "a leader hands over before its shutdown"
	startsSoon = "a shutdown spares the wait for a lease"
)

// outlastsReboot has a lease that a reboot can't exceed. A fence would move the VM with a disk in rebootLeader.
var outlastsReboot = cautious(sim.Config{})

// createOn creates a VM that runs on a host, and may leave it later.
func createOn(s *sim.Story, host *world.Machine, name string, spec *blixardv1.VMSpec) {
	others := slices.DeleteFunc(slices.Clone(s.Machines), func(m *world.Machine) bool { return m == host || !m.IsMember })
	for _, m := range others {
		s.MustDo(client.Cordon, m.Name, nil)
	}
	s.MustDo(client.Create, name, spec)
	s.AwaitRunning(name)
	for _, m := range others {
		s.MustDo(client.Uncordon, m.Name, nil)
	}
}

// mustRunSoon fails the story unless a VM runs in less time than a lease takes to expire.
func mustRunSoon(s *sim.Story, name string, on func(*world.Machine) bool) {
	runs := func() bool {
		_, host := s.Running(name)
		return host != nil && on(host)
	}
	if !s.RunUntil(10*time.Second, runs) {
		s.Fail(startsSoon, "%s is %v", name, s.View().VM(name).GetStatus())
	}
}

// The leader is rebooted with a VM that may leave, one with a disk, and one that waits and never restarts.
func rebootLeader(s *sim.Story) {
	host := s.Leader()
	once := sim.WaitVM()
	once.RestartPolicy = blixardv1.RestartPolicy_RESTART_POLICY_NEVER
	once.DeleteAfterEnd = true

	s.UploadImage()
	createOn(s, host, "free", sim.OpenVM())
	createOn(s, host, "disk", sim.ImageVM())
	createOn(s, host, "once", once)
	s.Wait(3 * time.Second)

	s.Inject(fault.Reboot{Node: host.Number(), For: 3 * time.Second})
	s.Wait(200 * time.Millisecond)
	if s.Leader() == host {
		s.Fail(handsOver, "%s still leads", host.Name)
	}

	s.Until("it is off", time.Minute, func() bool { return !host.On })
	mustRunSoon(s, "free", func(m *world.Machine) bool { return m != host })
	s.Until("it is on", time.Minute, func() bool { return host.Daemon != nil })
	mustRunSoon(s, "disk", func(m *world.Machine) bool { return m == host })
	mustRunSoon(s, "once", func(m *world.Machine) bool { return m == host })
}

// An isolated host is rebooted, and its daemon restarts first. The guest is stopped without an assignment.
func rebootWithoutQuorum(s *sim.Story) {
	host := s.Another(s.Leader())
	createOn(s, host, "a", sim.WaitVM())
	for _, restart := range []bool{false, true} {
		s.Inject(fault.Isolate{Node: host.Number(), For: 40 * time.Second})
		if restart {
			s.Inject(fault.Crash{Node: host.Number(), After: time.Second})
		}
		s.Inject(fault.Reboot{Node: host.Number(), For: time.Second})
		s.Until("it is off", 35*time.Second, func() bool { return !host.On })
		s.Heal()
		s.Phase = world.Safety
		s.AwaitRunning("a")
	}
}

// The only machine of a cluster loses its power.
func cutSingleMachine(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.WaitVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
	s.Until("it is on", time.Minute, func() bool { return host.Daemon != nil })
	mustRunSoon(s, "a", func(*world.Machine) bool { return true })
}
