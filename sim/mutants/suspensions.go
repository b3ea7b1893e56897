package mutants

import (
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/drill"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

const (
	survivesOutage  = "an outage restarts no VM"
	suspendsNothing = "an election or a planned restart suspends nothing"
)

// requireContinuation fails the story unless a guest was suspended, and executes again.
func requireContinuation(s *sim.Story, guest *world.Guest) {
	isAlive := guest.Dir.Guest == guest && !guest.Dying
	if !isAlive || guest.Suspended || guest.Suspensions == 0 {
		s.Fail(survivesOutage, "%s is alive: %t, is suspended: %t, and has had %d suspensions",
			guest.Instance, isAlive, guest.Suspended, guest.Suspensions)
	}
}

func awaitSuspension(s *sim.Story, guest *world.Guest) {
	s.Until("the VM is suspended", time.Minute, func() bool { return guest.Suspended })
}

// All links are cut for two minutes, and return one by one. A VM with a strict health check continues.
func switchReboots(s *sim.Story) {
	guest := runOnHost(s, s.Machines[2], "a", probedVM())
	s.Inject(fault.Outage{First: 1, For: 2 * time.Minute, Spread: 20 * time.Second})
	s.Wait(3 * time.Minute)
	requireContinuation(s, guest)
}

// The shim of a suspended VM is stopped. Its host gets one more lease, and is cut off again. The shim reads its page only
// after the failover.
func extensionReadLate(s *sim.Story) {
	host := s.Machines[3]
	guest := runOnHost(s, host, "a", sim.ReplaceVM())
	s.Inject(fault.Isolate{Node: host.Number(), For: 4500 * time.Millisecond})
	awaitSuspension(s, guest)
	s.Wait(10 * time.Millisecond)

	s.Inject(fault.ShimPause{Node: host.Number(), For: 30 * time.Second})
	page := host.Pages[guest.Dir.Lease.Page]
	deadline := page.Deadline
	s.Until("the page is extended", 10*time.Second, func() bool { return page.Deadline > deadline })

	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Wait(2 * time.Minute)
}

// A host is cut off, and each attempt to freeze its VM fails. The timer must end the VM before the failover.
func freezerStaysBroken(s *sim.Story) {
	host := s.Machines[3]
	guest := runOnHost(s, host, "a", sim.ReplaceVM())
	s.Inject(fault.FreezerBroken{Node: host.Number(), Failpoint: "FreezeFails", For: time.Hour})
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})

	s.Until("the guest has ended", 10*time.Second, func() bool { return guest.Dir.Guest != guest })
	require(s, "the guest was never suspended", guest.Suspensions == 0)
	s.Wait(time.Minute)
	s.AwaitRunning("a")
}

// A host is fenced for the sake of one VM, and returns after the long lease of another one has ended too.
func fencedWhileSuspended(s *sim.Story) {
	host := s.Machines[3]
	runOnHost(s, host, "a", sim.ReplaceVM())
	guest := runOnHost(s, host, "waits", sim.WaitVM())

	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	awaitSuspension(s, guest)
	s.Wait(90 * time.Second)
	s.AwaitRunning("waits")
}

// A host returns after a failover, and fails to kill the suspended instance at once.
func killFailsAfterFailover(s *sim.Story) {
	host := s.Machines[3]
	runOnHost(s, host, "a", sim.ReplaceVM())
	s.ArmFailpoint(host, "KillFails")
	s.Inject(fault.Isolate{Node: host.Number(), For: 30 * time.Second})
	s.Wait(time.Minute)
}

// A host is cut off, and its VM fits nowhere else.
func nowhereToGo(s *sim.Story) {
	host := runOnFourthNode(s, sim.ReplaceVM())
	guest := host.Guests[0]
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Wait(70 * time.Second)
	requireContinuation(s, guest)
}

// A machine shuts down, and its guest ignores the power button for longer than a lease.
func deafGuestsShutDown(s *sim.Story) {
	for _, host := range s.Machines {
		spec := sim.ReplaceVM()
		spec.StopGrace = blixardv1.Milliseconds(10_000)
		s.ArmFailpoint(host, "Deaf")
		runOnHost(s, host, "on-"+host.Name, spec)
	}
	runDrill(s, "planned")
}

func runDrill(s *sim.Story, name string) {
	s.Heal()
	drill.Run(name, s.World, s.Clients, s.Faults, s.Checkers)
}

// requireUninterrupted fails the story unless a guest has always executed, and has the usual lease again.
func requireUninterrupted(s *sim.Story, name string, guest *world.Guest) {
	if guest.Suspensions > 0 || guest.Dying {
		s.Fail(suspendsNothing, "%s has had %d suspensions, and has ended: %t", guest.Instance, guest.Suspensions, guest.Dying)
	}
	if placement := s.View().VM(name).GetPlacement(); placement.GetLeaseMs() != s.Settings.LeaseMs {
		s.Fail(storyContinues, "%s keeps the longer lease: %v", name, placement)
	}
}

// The only server is restarted three times. Each restart follows the previous one while the hosts return their longer leases.
func onlyServerRestarts(s *sim.Story) {
	server := s.Machines[0]
	guest := runOnHost(s, s.Machines[1], "a", sim.ReplaceVM())
	for _, uptime := range []time.Duration{0, 300 * time.Millisecond, 5 * time.Second} {
		s.Inject(fault.Restart{Node: server.Number(), After: 20 * time.Second})
		s.Until("the daemon has ended", 10*time.Second, func() bool { return server.Daemon == nil })
		s.Until("the server leads", time.Minute, func() bool { return s.Leader() == server })
		s.Wait(uptime)
	}
	requireUninterrupted(s, "a", guest)
}

// One of three servers has no power, and another one is restarted.
func secondServerRestarts(s *sim.Story) {
	guest := runOnHost(s, s.Machines[3], "a", sim.ReplaceVM())
	off := s.Another(s.Leader(), guest.Machine)
	s.Inject(fault.PowerLoss{Node: off.Number(), For: time.Minute})
	s.Wait(5 * time.Second)

	restarted := s.Another(s.Leader(), guest.Machine, off)
	s.Inject(fault.Restart{Node: restarted.Number(), After: 15 * time.Second})
	s.Wait(30 * time.Second)
	requireUninterrupted(s, "a", guest)
}

// The servers are switched off one after another. The guest of the last machine must still be able to stop 15 s later.
func machinesShutDownInTurn(s *sim.Story) {
	host := s.Machines[3]
	guest := runOnHost(s, host, "a", sim.ReplaceVM())
	for _, m := range s.Machines {
		if m == host {
			s.Wait(15 * time.Second)
		}
		s.Inject(fault.Reboot{Node: m.Number(), For: 2 * time.Minute})
		s.Until("it is off", time.Minute, func() bool { return !m.On })
	}

	if guest.Suspensions > 0 {
		s.Fail(suspendsNothing, "%s was suspended before its host had stopped it", guest.Instance)
	}
}
