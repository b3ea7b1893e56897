package mutants

import (
	"fmt"
	"slices"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

var deafVMs = sim.Config{Mix: &sim.Mix{Rates: world.Rates{Latency: time.Millisecond, Deaf: 1}}}

// A host is partitioned repeatedly, and its guests stop slowly. Each time, its VM fails over.
func slowKills(s *sim.Story) {
	host := s.Machines[1]
	for i := range 15 {
		runOnHost(s, host, fmt.Sprintf("vm%d", i), sim.ReplaceVM())
		s.Inject(fault.Isolate{Node: host.Number(), For: 40 * time.Second})
		s.Wait(42 * time.Second)
	}
}

// Like slowKills, but both machines reboot until the host's clock is slow and the leader's is fast.
func clocksDiffer(s *sim.Story) {
	leader := s.Machines[0]
	host := s.Machines[1]
	for leader.Rate() < 1.08 {
		s.Inject(fault.PowerLoss{Node: leader.Number(), For: time.Second})
		s.Until("a leader", 20*time.Second, func() bool { return s.Leader() != nil })
	}
	for host.Rate() > 0.92 {
		s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
		s.Wait(time.Second)
	}
	slowKills(s)
}

var oneServerSlowDeaths = sim.Config{
	Servers: 1, Hosts: 2, Mix: &sim.Mix{Rates: world.Rates{Latency: time.Millisecond, SlowKill: 1}},
	Settings: &logv1.Settings{RenewMs: 1000, LeaseMs: 6000, KillMs: 5000},
}

// The last heartbeat of a host arrives while the leader's daemon is stopped.
func grantAfterPause(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	if host == s.Leader() {
		s.MustDo(client.Create, "b", sim.ReplaceVM())
		_, host = s.AwaitRunning("b")
	}
	s.Inject(fault.Pause{Node: s.Leader().Number(), For: 45 * time.Second})
	s.Wait(45*time.Second + 20*time.Millisecond)
	s.Inject(fault.Isolate{Node: host.Number(), For: 2 * time.Minute})
	s.Wait(90 * time.Second)
}

var oneServerLongLease = sim.Config{Servers: 1, Hosts: 2, Settings: &logv1.Settings{RenewMs: 5000, LeaseMs: 60_000}}

// A VM with a long lease keeps running on its partitioned host.
func isolateLongLease(s *sim.Story) {
	host := runWithBothLeases(s)
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Wait(90 * time.Second)
}

// runWithBothLeases runs the VM a with a long lease on the last machine. A second VM there makes its silence a reason for a fence.
func runWithBothLeases(s *sim.Story) *world.Machine {
	host := s.Machines[len(s.Machines)-1]
	runOnHost(s, host, "a", sim.WaitVM())
	runOnHost(s, host, "b", sim.ReplaceVM())
	return host
}

// A host is copied to another machine, with its identity and the files of its VMs.
func clonedHost(s *sim.Story) { cloneHost(s, 0) }

// Like clonedHost, but the clone receives the original's messages.
func clonedInPlace(s *sim.Story) { cloneHost(s, 1) }

func cloneHost(s *sim.Story, steal int) {
	host := s.Machines[3]
	clone := s.Machines[4]
	vm := sim.ReplaceVM()
	vm.Require = map[string]string{"name": host.Name}
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	s.Inject(fault.Clone{Node: host.Number(), To: clone.Number(), Steal: steal, For: time.Minute})
	s.Wait(time.Minute)
}

var spareHost = sim.Config{Servers: 3, Hosts: 1, Spares: 2}

// probedVM returns a spec that is probed every second, and unhealthy after one failure.
func probedVM() *blixardv1.VMSpec {
	s := sim.ReplaceVM()
	s.Health = &blixardv1.Health{
		Probe:              &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: "10.0.0.1", Port: 80}},
		StartPeriod:        blixardv1.Milliseconds(1),
		Interval:           blixardv1.Milliseconds(1000),
		Timeout:            blixardv1.Milliseconds(500),
		HealthyThreshold:   1,
		UnhealthyThreshold: 1,
	}
	return s
}

func healthOf(s *sim.Story, name string) logv1.HealthState {
	return s.View().VM(name).GetStatus().GetHealth()
}

// A host with more VMs than the parallel limit is drained, and restored.
func drainAndRestore(s *sim.Story) {
	n1 := s.Machines[0]
	movable := []string{"a", "b", "c", "d"}
	cordonOthers(s, n1)
	for _, name := range movable {
		s.MustDo(client.Create, name, sim.ReplaceVM())
	}
	s.MustDo(client.Create, "keep", sim.WaitVM())
	for _, name := range movable {
		s.AwaitRunning(name)
	}
	s.AwaitRunning("keep")
	uncordonOthers(s, n1)

	s.Inject(fault.Drained{Node: n1.Number(), Parallel: 2, Local: 1, For: 2 * time.Minute})
	s.Wait(100 * time.Second)
	for _, name := range movable {
		if _, host := s.Running(name); host == nil || host == n1 {
			s.Fail(emptied, "%s does not run elsewhere", name)
		}
	}
	if n, where := s.Live(s.View().VM("keep").GetUid()); n != 0 {
		s.Fail(emptied, "keep runs on %v", where)
	}

	// The drain ends meanwhile.
	s.Wait(time.Minute)
	if _, host := s.Running("keep"); host != n1 {
		s.Fail(emptied, "keep does not run again")
	}
}

// Two of five servers are being removed. They are partitioned together with a third before the
// configuration change is committed.
func twoServersLeave(s *sim.Story) {
	leader := s.Leader()
	stays := s.Another(leader)
	var majority []*world.Machine
	side := 0 // the same machines, as bits
	for _, m := range s.Machines {
		if m != leader && m != stays {
			majority = append(majority, m)
			side |= 1 << m.Index
		}
	}

	leaving := majority[1:]
	s.Wait(time.Second) // let the last join complete
	for _, m := range leaving {
		s.Submit(client.RemoveNode, m.Name, nil)
	}
	s.Until("all know that both are to leave", 5*time.Second, func() bool { return s.Leader() == leader && allSeeLeaving(s, leaving) })
	s.Wait(5 * time.Millisecond) // let their acknowledgements arrive

	s.Inject(fault.Split{Side: side, For: 10 * time.Second})
	for i := range 20 {
		s.Submit(client.Create, fmt.Sprintf("vm%d", i), sim.ReplaceVM())
	}
	s.Wait(time.Minute)
}

// allSeeLeaving reports whether each machine has applied the entries that mark some servers as leaving.
func allSeeLeaving(s *sim.Story, servers []*world.Machine) bool {
	var lastMark uint64
	for _, m := range servers {
		node := s.View().NodeByName(m.Name)
		if node.GetServer() != logv1.ServerState_SERVER_STATE_LEAVING {
			return false
		}
		lastMark = max(lastMark, node.Revision)
	}
	return !slices.ContainsFunc(s.Machines, func(m *world.Machine) bool { return m.Applied() < lastMark })
}

// runOnFourthNode runs a VM on n4, which is not a server.
func runOnFourthNode(s *sim.Story, vm *blixardv1.VMSpec) *world.Machine {
	host := s.Machines[3]
	vm.Require = map[string]string{"name": host.Name}
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	return host
}

// A partitioned host is removed as lost while its VM still runs.
func lostAtOnce(s *sim.Story) {
	host := runOnFourthNode(s, sim.ReplaceVM())
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	awaitSuspect(s, host)
	s.Submit(client.RemoveLostNode, host.Name, nil)
	s.Wait(time.Minute)
}

// awaitSuspect waits until the leader marks a host as suspect.
func awaitSuspect(s *sim.Story, host *world.Machine) {
	s.Until("its silence is noticed", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.NodeByName(host.Name).GetHost().GetSuspect()
	})
}

// A lost host responds again, before its VM has ended.
func lostReturns(s *sim.Story) {
	host := runOnFourthNode(s, sim.ReplaceVM())
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	awaitSuspect(s, host)
	s.MustDo(client.RemoveLostNode, host.Name, nil)
	s.Heal()
	s.Wait(time.Minute)
	s.CheckEnd()
}

// The disk of a partitioned host with a running VM is cloned to the second spare host, which has
// hardware ids.
func clonedWhileCutOff(s *sim.Story) {
	host := runOnFourthNode(s, sim.WaitVM())
	s.Inject(fault.Isolate{Node: host.Number(), For: 3 * time.Minute})
	s.Inject(fault.Clone{To: 1, Steal: 1, For: 3 * time.Minute})
	s.Wait(2 * time.Minute)
}

// A VM fails twice on its host, and starts before the host receives the request to let another one try.
func startsBeforeItLeaves(s *sim.Story) {
	host := s.Another(s.Leader())
	cordonOthers(s, host)
	s.ArmFailpoint(host, "ForkFails")
	s.ArmFailpoint(host, "ForkFails")
	s.Submit(client.Create, "a", sim.ReplaceVM())
	s.AwaitDisks("a")

	uncordonOthers(s, host)
	dropIncoming(s, host, 8*time.Second)
	s.Until("it is to leave", 10*time.Second, func() bool { return s.View() != nil && s.View().VM("a").GetPlacement().GetLeaving() })
	s.Until("it runs", 8*time.Second, func() bool { return s.Memory("a") != 0 })

	memory := s.Memory("a")
	s.Wait(30 * time.Second)
	if s.Memory("a") != memory {
		s.Fail(undisturbed, "a was taken from %s after it had started", host.Name)
	}
}

// The emptiest host has a nearly full disk.
func emptiestIsFull(s *sim.Story) {
	s.Inject(fault.HostFull{Node: 2, For: 2 * time.Minute})
	s.Wait(5 * time.Second)
	for _, name := range []string{"a", "b", "c"} {
		s.MustDo(client.Create, name, sim.ReplaceVM())
	}
	s.Wait(20 * time.Second)
}

var soonLost = sim.Config{Servers: 3, Hosts: 1, Settings: &logv1.Settings{RenewMs: 1000, LeaseMs: 6000, LongLeaseMs: 20_000}}
