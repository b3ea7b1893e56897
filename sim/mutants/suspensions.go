package mutants

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/drill"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

const (
	survivesOutage  = "an outage restarts no VM"
	suspendsNothing = "an election or a planned restart suspends nothing"
)

// suspensionBugs are the bugs of suspended VMs, and of the reasons for a fence.
var suspensionBugs = []Mutant{
	// The shim and its host.
	{
		Name: "ContinuesLate", What: "any extension of its page continues a suspended VM, even one that has ended since",
		Caught: []string{check.UnderTimer, check.ContinuesInTime}, Story: extensionReadLate, Config: oneMoreHost, Few: true,
	},
	{
		Name: "ThawsBeforeTimer", What: "the shim thaws its VM, and then sets its timer",
		Caught: []string{check.UnderTimer}, Story: switchReboots,
	},
	{
		Name: "DisarmsBeforeFreeze", What: "the shim turns its timer off, and then freezes its VM",
		Caught: []string{check.UnderTimer}, Story: switchReboots,
	},
	{
		Name: "ContinuesAfterFence", What: "a suspended VM is moved to the lease of its host's next epoch",
		Caught: []string{check.ContinuesInTime}, Story: fencedWhileSuspended, Config: soonLost,
	},
	{
		Name: "OldEpochExtended", What: "a Grant also extends the pages of earlier epochs",
		Caught: []string{check.ContinuesInTime, twoInstances}, Story: killFailsAfterFailover, Config: oneMoreHost,
	},
	{
		Name: "SuspendedIsKilled", What: "a host kills each suspended VM",
		Caught: []string{undisturbed}, Story: switchReboots,
	},
	{
		Name: "SuspendedIsProbed", What: "the health check of a suspended VM continues",
		Caught: []string{undisturbed}, Story: shimThawsLate, Config: oneMoreHost,
	},
	// The leader.
	{
		Name: "FenceWithoutReason", What: "each silent host is fenced after its window",
		Caught: []string{check.FencedForReason}, Story: nowhereToGo, Config: oneMoreHost,
	},
	{
		Name: "FenceWithoutRoom", What: "a host is fenced for a VM that no other host has the free memory for",
		Caught: []string{check.FencedForReason}, Story: othersAreFull, Config: oneServer,
	},
	{
		Name: "FenceForCopyAtOnce", What: "a host is fenced for the replacement of a copy that is not overdue",
		Caught: []string{check.FencedForReason}, Story: mirrorReturnsSoon, Config: oneMoreHost,
	},
	{
		Name: "NoGraceAfterReturn", What: "the first host that returns takes the VMs of the others",
		Caught: []string{check.FencedForReason}, Story: hostsReturnInTurn, Config: oneServer,
	},
	{
		Name: "NoGraceAfterOutage", What: "a quorum that has returned waits only one window for the other hosts",
		Caught: []string{survivesOutage}, Story: quorumReturnsFirst, Config: oneMoreHost,
	},
	{
		Name: "KnockIgnored", What: "a host whose daemon has crashed is fenced as soon as one without power",
		Caught: []string{survivesOutage}, Story: daemonReturnsLate, Config: oneMoreHost,
	},
	{
		Name: "RestartLeaseUnrecorded", What: "a host extends its leases for a planned restart, before the log has the longer one",
		Caught: []string{"a lease begins with its Sync", tooLong}, Story: plannedRestart, Config: oneMoreHost,
	},
	// Elections and shutdowns.
	{
		Name: "SlowElection", What: "the election timeout is 2.5 s to 5 s, which the default lease does not outlast",
		Caught: []string{suspendsNothing}, Story: leadersAreLost, Config: oneMoreHost,
	},
	{
		Name: "ShutdownEndsRenewals", What: "a host renews no leases while its guests shut down",
		Caught: []string{suspendsNothing}, Story: deafGuestsShutDown, Config: oneMoreHost,
	},
	// A planned end of the quorum.
	{
		Name: "QuorumStopsUnannounced", What: "only the host of a server that the quorum needs takes the longer lease for its restart",
		Caught: []string{suspendsNothing}, Story: machinesShutDownInTurn, Config: oneMoreHost,
	},
	{
		Name: "ServerStopsBeforeLeases", What: "a server that the quorum needs stops before the hosts have the longer lease",
		Caught: []string{suspendsNothing}, Story: onlyServerRestarts, Config: oneServer,
	},
	{
		Name: "StoppedServerCounts", What: "the leader counts a server that is already down for the remaining quorum",
		Caught: []string{suspendsNothing}, Story: secondServerRestarts, Config: oneMoreHost,
	},
}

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

// A host has its lease again, but a stopped shim keeps a VM with a strict health check suspended.
// Without a lease, the host would send no probes anyway.
func shimThawsLate(s *sim.Story) {
	host := runOnFourthNode(s, probedVM())
	guest := host.Guests[0]
	s.Inject(fault.Isolate{Node: host.Number(), For: 10 * time.Second})
	awaitSuspension(s, guest)
	s.Wait(time.Second)

	s.Inject(fault.ShimPause{Node: host.Number(), For: 30 * time.Second})
	s.Wait(time.Minute)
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

// A host is cut off, and its VM needs more memory than the other hosts have free.
func othersAreFull(s *sim.Story) {
	var guest *world.Guest
	for _, host := range s.Machines {
		capacityMiB := s.View().Node(host.ID).Host.Facts.Capacity.MemoryMib
		spec := sim.ReplaceVM()
		spec.MemoryBytes = (capacityMiB * 3 / 4) * blixardv1.MiB
		guest = runOnHost(s, host, "on-"+host.Name, spec)
	}

	s.Inject(fault.Isolate{Node: guest.Machine.Number(), For: time.Minute})
	s.Wait(70 * time.Second)
	requireContinuation(s, guest)
}

// The host of a mirror is cut off for a minute, and another host has space for a copy.
func mirrorReturnsSoon(s *sim.Story) {
	c := startCopiedVM(s)
	s.Wait(10 * time.Second)
	s.Inject(fault.Isolate{Node: c.mirror.Number(), For: time.Minute})
	s.Wait(70 * time.Second)
}

// Two hosts are cut off from a server that takes no VMs. The one without a VM returns 20 s earlier.
func hostsReturnInTurn(s *sim.Story) {
	guest := runOnHost(s, s.Machines[1], "a", sim.ReplaceVM())
	s.MustDo(client.Cordon, s.Machines[0].Name, nil)
	s.Inject(fault.Isolate{Node: 2, For: 50 * time.Second})
	s.Inject(fault.Isolate{Node: 3, For: 30 * time.Second})
	s.Wait(time.Minute)
	requireContinuation(s, guest)
}

// All links are cut, and the servers return 20 s before the host of a VM.
func quorumReturnsFirst(s *sim.Story) {
	host := s.Machines[3]
	guest := runOnHost(s, host, "a", sim.ReplaceVM())
	s.Inject(fault.Outage{For: 30 * time.Second})
	s.Inject(fault.Isolate{Node: host.Number(), For: 50 * time.Second})
	s.Wait(time.Minute)
	requireContinuation(s, guest)
}

// The daemon of a host crashes, and returns after 15 s.
func daemonReturnsLate(s *sim.Story) {
	host := s.Machines[3]
	guest := runOnHost(s, host, "a", sim.ReplaceVM())
	s.Inject(fault.Crash{Node: host.Number(), After: 15 * time.Second})
	s.Wait(30 * time.Second)
	requireContinuation(s, guest)
}

// The daemon of a host is restarted, which takes 20 s. Afterwards the VM has the usual lease again.
func plannedRestart(s *sim.Story) {
	host := s.Machines[3]
	guest := runOnHost(s, host, "a", sim.ReplaceVM())
	s.Inject(fault.Restart{Node: host.Number(), After: 20 * time.Second})
	s.Wait(time.Minute)

	placement := s.View().VM("a").GetPlacement()
	hasUsualLease := placement.GetLease() == logv1.LeaseClass_LEASE_CLASS_SHORT && placement.LeaseMs == s.Settings.LeaseMs
	if guest.Suspensions > 0 || guest.Dying || !hasUsualLease {
		s.Fail(storyContinues, "%s has had %d suspensions, and has the placement %v", guest.Instance, guest.Suspensions, placement)
	}
}

// One leader after the other is lost, while a host that is not a server runs a VM.
func leadersAreLost(s *sim.Story) {
	runOnHost(s, s.Machines[3], "a", sim.ReplaceVM())
	runDrill(s, "election")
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
