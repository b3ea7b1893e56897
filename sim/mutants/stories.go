package mutants

import (
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// A host's daemon and shims are paused for longer than its lease.
func frozenHost(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Freeze{Node: host.Number(), For: 2 * time.Minute})
	s.Wait(2 * time.Minute)
}

var quickRenewal = sim.Config{Settings: &logv1.Settings{RenewMs: 1000, DriftPpm: 1000}}

// A host's messages are lost, while old Grants reach it late.
func lateGrant(s *sim.Story) {
	for _, name := range []string{"a", "b", "c"} {
		s.MustDo(client.Create, name, sim.ReplaceVM())
	}
	s.AwaitRunning("c")
	host := s.Another(s.Leader())
	delayIncoming(s, host, 13*time.Second)
	s.Wait(1200 * time.Millisecond)
	dropOutgoing(s, host, 2*time.Minute)
	s.Wait(2 * time.Minute)
}

func delayIncoming(s *sim.Story, m *world.Machine, d time.Duration) {
	for _, o := range s.Machines {
		if o != m {
			s.Inject(fault.Clog{From: o.Number(), To: m.Number(), For: d})
		}
	}
}

func delayOutgoing(s *sim.Story, m *world.Machine, d time.Duration) {
	for _, o := range s.Machines {
		if o != m {
			s.Inject(fault.Clog{From: m.Number(), To: o.Number(), For: d})
		}
	}
}

func dropOutgoing(s *sim.Story, m *world.Machine, d time.Duration) {
	for _, o := range s.Machines {
		if o != m {
			s.Inject(fault.OneWay{From: m.Number(), To: o.Number(), For: d})
		}
	}
}

// cutLink drops all messages between two machines.
func cutLink(s *sim.Story, a, b *world.Machine, d time.Duration) {
	s.Inject(fault.OneWay{From: a.Number(), To: b.Number(), For: d})
	s.Inject(fault.OneWay{From: b.Number(), To: a.Number(), For: d})
}

// A server votes, crashes, and is asked again in the same term, by the partitioned old leader. The
// order of the requests is random, so the story repeats.
func votesTwice(s *sim.Story) {
	for range 12 {
		old := s.Leader()
		s.Inject(fault.Isolate{Node: old.Number(), For: 8 * time.Second})
		s.Until("another leader", 10*time.Second, func() bool { l := s.Leader(); return l != nil && l != old })
		elected := s.Leader()
		voter := s.Another(old, elected)
		cutLink(s, old, elected, 20*time.Second)
		cutLink(s, voter, elected, 20*time.Second)
		// Crash before the new leader's first entry arrives, and return together with the old leader.
		s.Inject(fault.Crash{Node: voter.Number(), After: 6 * time.Second})
		s.Wait(22 * time.Second)
		s.Until("a leader", 20*time.Second, func() bool { return s.Leader() != nil })
	}
}

// A host's daemon and shims are paused, and its wall clock jumps back by an hour.
func wallClockBack(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Freeze{Node: host.Number(), For: 2 * time.Minute})
	s.Wait(2 * time.Second)
	s.Inject(fault.WallJump{Node: host.Number(), By: -time.Hour})
	s.Wait(2 * time.Minute)
}

// A leader is paused and partitioned while a new one accepts writes. The old leader then resumes,
// with queued reads.
func oldLeaderReads(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	old := s.Leader()
	s.Inject(fault.Isolate{Node: old.Number(), For: 20 * time.Second})
	s.Inject(fault.Pause{Node: old.Number(), For: 8 * time.Second})
	goesOn := s.Elapsed() + 8*time.Second
	s.Until("another leader", 6*time.Second, func() bool { l := s.Leader(); return l != nil && l != old })
	s.MustDo(client.Delete, "a", nil)
	s.MustDo(client.Create, "b", sim.ReplaceVM())
	s.Wait(goesOn - s.Elapsed() - 2*time.Second) // earlier reads would time out before the resume
	for range 8 {
		s.Submit(client.Get, "a", nil)
		s.Submit(client.Get, "b", nil)
	}
	s.Wait(30 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// A single server acknowledges a write, crashes, and gets a read right after its restart.
func singleServerRestarts(s *sim.Story) {
	alone := s.Machines[0]
	for i := range 10 {
		s.MustDo(client.Create, fmt.Sprintf("vm%d", i), sim.ReplaceVM())
		s.Inject(fault.Crash{Node: 1, After: 100 * time.Millisecond})
		s.Inject(fault.DiskSlow{Node: 1, Times: 50, For: time.Second})
		s.Until("it is back", 10*time.Second, func() bool { return alone.Applied() != 0 })
		s.Submit(client.Get, fmt.Sprintf("vm%d", i), nil)
		s.Wait(5 * time.Second)
	}
	s.Heal()
	s.CheckEnd()
}

var aSpareServer = sim.Config{Spares: 2, Settings: &logv1.Settings{LongLeaseMs: 20_000}}

// While a server is off, a new one joins and becomes leader. On its return, the server reaches only
// that unknown leader.
func unknownLeader(s *sim.Story) {
	s.Inject(fault.PowerLoss{Node: 1, For: 40 * time.Second})
	s.Inject(fault.Join{Node: 5})
	stranger := s.Machines[4]
	leads := func() bool { l := s.Leader(); return l != nil && l.Number() != 1 }
	s.Until("it votes", 2*time.Minute, func() bool {
		return leads() && s.View().NodeByName("n5").GetServer() == logv1.ServerState_SERVER_STATE_VOTER
	})
	for range 30 {
		if s.Leader() == stranger {
			break
		}
		s.Inject(fault.Crash{Node: s.Leader().Number(), After: 500 * time.Millisecond})
		s.Wait(time.Second)
		s.Until("another leader", time.Minute, leads)
	}
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	back := s.Machines[0]
	cutLink(s, back, s.Machines[1], time.Minute)
	cutLink(s, back, s.Machines[2], time.Minute)
	s.Until("it is back", time.Minute, func() bool { return back.Applied() != 0 })
	if s.Wait(10 * time.Second); back.Applied() < s.View().NodeByName("n5").Id {
		s.Fail(atRest, "n1 has not caught up with the leader %s", s.Leader().Name)
	}
	s.Heal()
	s.CheckEnd()
}

// A host reboots while Grants are in transit, so the next boot receives them.
func grantAcrossReboot(s *sim.Story) {
	host := s.Machines[1]
	vm := sim.ReplaceVM()
	vm.Require = map[string]string{"name": host.Name}
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	delayIncoming(s, host, 29*time.Second)
	// After a daemon restart, Grants contain all assignments, so one suffices to start the VM.
	s.Inject(fault.Crash{Node: host.Number(), After: 500 * time.Millisecond})
	s.Wait(12 * time.Second)
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
	s.Wait(time.Minute)
}

var oneServer = sim.Config{Servers: 1, Hosts: 2}

// A partitioned leader is paused repeatedly, so that it doesn't notice the loss of its quorum. A
// host reaches only that leader.
func deposedLeaderGrants(s *sim.Story) {
	leader := s.Leader()
	host := s.Machines[3]
	vm := sim.ReplaceVM()
	vm.Require = map[string]string{"name": host.Name}
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	for _, m := range s.Machines {
		if m != leader && m != host {
			cutLink(s, m, leader, time.Minute)
			cutLink(s, m, host, time.Minute)
		}
	}
	for range 5 {
		s.Inject(fault.Pause{Node: leader.Number(), For: 9 * time.Second})
		s.Wait(9200 * time.Millisecond)
	}
}

var oneMoreHost = sim.Config{Servers: 3, Hosts: 1}

// A leader appends the fence of an earlier term, although the host has received Grants since.
func oldFence(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	node := s.View().NodeByName(host.Name)
	s.Clients.Forge(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{WaitedNs: 1 << 60,
		NodeId: node.Id, Epoch: node.Host.Epoch, Term: s.Term() - 1,
	}}})
	s.Wait(20 * time.Second)
}

// A leader proposes a fence before the host's leases can have expired.
func hastyFence(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	node := s.View().NodeByName(host.Name)
	s.Clients.Forge(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{
		NodeId: node.Id, Epoch: node.Host.Epoch, Term: s.Term(), WaitedNs: int64(5 * time.Second),
	}}})
	s.Wait(20 * time.Second)
}

// The lease setting is shortened while a partitioned host still holds a longer lease.
func shortenLease(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Inject(fault.Settle{Lease: 4 * time.Second, Renew: time.Second, Long: time.Minute})
	s.Wait(40 * time.Second)
}

// A user deletes a VM with a long lease while it still runs on its partitioned host.
func deleteUnreachableVM(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.WaitVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Isolate{Node: host.Number(), For: 2 * time.Minute})
	s.Until("it is unreachable", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.VM("a").GetStatus().GetPhase() == logv1.Phase_PHASE_UNREACHABLE
	})
	s.MustDo(client.Delete, "a", nil)
	s.Wait(time.Minute)
}

// The quorum check for an earlier Sync completes while a fence is proposed but not yet applied. No
// Grant of that epoch has arrived, so no expired page protects the host.
func grantWhileFencing(s *sim.Story) {
	const window = 11017 * time.Millisecond // for a lease of 6 s, with little drift
	leader, host := s.Leader(), s.Machines[3]
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
	delayIncoming(s, host, time.Minute)
	s.Until("its next epoch", 30*time.Second, func() bool { return s.View().NodeByName(host.Name).Host.Epoch == 2 })
	begun := s.Elapsed()
	at := func(d time.Duration) { s.Wait(begun + d - s.Elapsed()) }
	delayOutgoing(s, host, window-280*time.Millisecond)
	delayIncoming(s, host, window-280*time.Millisecond)
	vm := sim.ReplaceVM()
	vm.Require = map[string]string{"name": host.Name}
	s.MustDo(client.Create, "a", vm)
	at(window - 281*time.Millisecond)
	// The host's Sync arrives, and its quorum check lasts until the fence is proposed.
	for _, m := range s.Machines[:3] {
		if m != leader {
			s.Inject(fault.Clog{From: m.Number(), To: leader.Number(), For: 510 * time.Millisecond})
		}
	}
	at(window - 279*time.Millisecond)
	delayOutgoing(s, host, 2*time.Second) // no further Sync takes part
	at(30 * time.Second)
}

var shortLeases = sim.Config{Servers: 3, Hosts: 1, Settings: &logv1.Settings{RenewMs: 1000, LeaseMs: 6000, DriftPpm: 1000}}

// A daemon is restarted beside a VM that runs.
func restartDaemon(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Crash{Node: host.Number(), After: 2 * time.Second})
	s.Wait(time.Minute)
	if uid, _ := s.Running("a"); uid == "" {
		s.Fail(adopted, "a minute after the restart of %s, a is %v", host.Name, s.View().VM("a").GetStatus().GetPhase())
	}
}

// A VM that ignores its power button is stopped.
func stopDeaf(s *sim.Story) {
	vm := sim.ReplaceVM()
	vm.StopGraceMs = 5000
	s.MustDo(client.Create, "a", vm)
	uid, _ := s.AwaitRunning("a")
	s.MustDo(client.Stop, "a", nil)
	s.Wait(30 * time.Second)
	if n, _ := s.Live(uid); n != 0 || s.View().VM("a").GetStatus().GetPhase() != logv1.Phase_PHASE_STOPPED {
		s.Fail(stopped, "after half a minute %d of it live, and it is %v", n, s.View().VM("a").GetStatus().GetPhase())
	}
}

var deafVMs = sim.Config{Mix: &sim.Mix{Rates: world.Rates{Latency: time.Millisecond, Deaf: 1}}}

// A host is partitioned for longer than its lease, and its daemon restarts. Only the lease page
// shows that the lease has expired.
func restartAfterLapse(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Isolate{Node: host.Number(), For: 18 * time.Second})
	s.Wait(10 * time.Second)
	s.Inject(fault.Crash{Node: host.Number(), After: time.Second})
	s.Wait(30 * time.Second)
}

// A host is partitioned repeatedly, and its killed guests exit slowly.
func slowKills(s *sim.Story) {
	host := s.Machines[1]
	vm := sim.ReplaceVM()
	vm.Require = map[string]string{"name": host.Name}
	s.MustDo(client.Create, "a", vm)
	for range 15 {
		s.AwaitRunning("a")
		s.Inject(fault.Isolate{Node: host.Number(), For: 30 * time.Second})
		s.Wait(32 * time.Second)
	}
}

// Like slowKills, after the kill time was raised.
func slowerKills(s *sim.Story) {
	s.Inject(fault.Settle{Kill: 20 * time.Second})
	s.Wait(5 * time.Second)
	slowKills(s)
}

// Like slowKills, but both machines reboot until the host's clock is slow and the leader's is fast.
func clocksDiffer(s *sim.Story) {
	leader, host := s.Machines[0], s.Machines[1]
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
	Settings: &logv1.Settings{RenewMs: 1000, LeaseMs: 6000},
}

// A VM with a long lease keeps running on its partitioned host.
func isolateLongLease(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.WaitVM())
	_, host := s.AwaitRunning("a")
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Wait(90 * time.Second)
}

// A host is copied to another machine, with its identity and the files of its VMs.
func clonedHost(s *sim.Story) { cloneHost(s, 0) }

// Like clonedHost, but the copy receives the original's messages.
func clonedInPlace(s *sim.Story) { cloneHost(s, 1) }

func cloneHost(s *sim.Story, steal int) {
	host, copy := s.Machines[3], s.Machines[4]
	vm := sim.ReplaceVM()
	vm.Require = map[string]string{"name": host.Name}
	s.MustDo(client.Create, "a", vm)
	s.AwaitRunning("a")
	s.Inject(fault.Clone{Node: host.Number(), To: copy.Number(), Steal: steal, For: time.Minute})
	s.Wait(time.Minute)
}

var spareHost = sim.Config{Servers: 3, Hosts: 1, Spares: 2}

// probedVM returns a spec that is probed every second, and unhealthy after one failure.
func probedVM() *logv1.VMSpec {
	s := sim.ReplaceVM()
	s.Health = &logv1.Health{
		Probe:         &logv1.Health_Tcp{Tcp: &logv1.TCPProbe{Host: "10.0.0.1", Port: 80}},
		StartPeriodMs: 1, IntervalMs: 1000, TimeoutMs: 500, HealthyThreshold: 1, UnhealthyThreshold: 1,
	}
	return s
}

func healthOf(s *sim.Story, name string) logv1.HealthState {
	return s.View().VM(name).GetStatus().GetHealth()
}

// A guest fails all probes, and must be restarted.
func unhealthyGuest(s *sim.Story) {
	s.MustDo(client.Create, "a", probedVM())
	_, host := s.AwaitRunning("a")
	s.Until("a is well", 20*time.Second, func() bool { return healthOf(s, "a") == logv1.HealthState_HEALTH_STATE_HEALTHY })
	attempt := s.View().VM("a").Status.Attempt
	s.Inject(fault.GuestSick{Node: host.Number()})
	s.Wait(time.Minute)
	if vm := s.View().VM("a"); vm.Status.Attempt == attempt || healthOf(s, "a") != logv1.HealthState_HEALTH_STATE_HEALTHY {
		s.Fail(unwell, "attempt %d continues, and is %s", vm.Status.Attempt, vm.Status.Health)
	}
}

// A daemon is paused repeatedly, for less than its lease. The VM must not be restarted.
func stalledHost(s *sim.Story) {
	s.MustDo(client.Create, "a", probedVM())
	_, host := s.AwaitRunning("a")
	s.Until("a is well", 20*time.Second, func() bool { return healthOf(s, "a") == logv1.HealthState_HEALTH_STATE_HEALTHY })
	attempt := s.View().VM("a").Status.Attempt
	for i := range 60 { // some pauses coincide with a probe
		s.Inject(fault.Pause{Node: host.Number(), For: 3 * time.Second})
		s.Wait(6*time.Second + time.Duration(i)*70*time.Millisecond)
	}
	if vm := s.View().VM("a"); vm.Status.Attempt != attempt {
		s.Fail(unwell, "it was restarted: %s", vm.Status)
	}
}

// A host is lost, and the others can take only its VMs with the highest priorities.
func hostLossWithPriorities(s *sim.Story) {
	host := s.Another(s.Leader())
	for _, m := range s.Machines {
		if m != host {
			s.MustDo(client.Cordon, m.Name, nil)
		}
	}
	for i, name := range []string{"low", "mid", "high"} {
		spec := sim.ReplaceVM()
		spec.MemoryMib, spec.Priority = 2048, int32(i)
		s.MustDo(client.Create, name, spec)
		s.AwaitRunning(name)
	}
	for _, m := range s.Machines {
		if m != host {
			s.MustDo(client.Uncordon, m.Name, nil)
		}
	}
	for _, m := range s.Machines { // one VM fits each of the others
		if m == host {
			continue
		}
		spec := sim.ReplaceVM()
		spec.MemoryMib, spec.Priority = 5120, 1000
		s.MustDo(client.Create, "full"+m.Name, spec)
	}
	s.Inject(fault.PowerLoss{Node: host.Number(), For: 3 * time.Minute})
	s.AwaitRunning("high")
	s.Wait(4 * time.Minute)
}

// A host with more VMs than the parallel limit is drained, and restored.
func drainAndRestore(s *sim.Story) {
	n1 := s.Machines[0]
	for _, m := range s.Machines[1:] {
		s.MustDo(client.Cordon, m.Name, nil)
	}
	for _, name := range []string{"a", "b", "c", "d"} {
		s.MustDo(client.Create, name, sim.ReplaceVM())
	}
	s.MustDo(client.Create, "keep", sim.WaitVM())
	for _, name := range []string{"a", "b", "c", "d", "keep"} {
		s.AwaitRunning(name)
	}
	for _, m := range s.Machines[1:] {
		s.MustDo(client.Uncordon, m.Name, nil)
	}
	s.Inject(fault.Drained{Node: n1.Number(), Parallel: 2, Local: 1, For: 2 * time.Minute})
	s.Wait(100 * time.Second)
	for _, name := range []string{"a", "b", "c", "d"} {
		if _, host := s.Running(name); host == nil || host == n1 {
			s.Fail(emptied, "%s does not run elsewhere", name)
		}
	}
	if n, where := s.Live(s.View().VM("keep").GetUid()); n != 0 {
		s.Fail(emptied, "keep runs on %v", where)
	}
	s.Wait(time.Minute)
	if _, host := s.Running("keep"); host != n1 {
		s.Fail(emptied, "keep does not run again")
	}
}

// VMs are created while the emptiest hosts are cordoned.
func cordonedHosts(s *sim.Story) {
	s.MustDo(client.Cordon, s.Machines[1].Name, nil)
	s.MustDo(client.Cordon, s.Machines[2].Name, nil)
	for _, name := range []string{"a", "b", "c"} {
		s.MustDo(client.Create, name, sim.ReplaceVM())
	}
	s.MustDo(client.Uncordon, s.Machines[2].Name, nil)
	for _, name := range []string{"d", "e", "f"} {
		s.MustDo(client.Create, name, sim.ReplaceVM())
		s.AwaitRunning(name)
	}
}

// VMs require the label of one host, although the others are emptier.
func requiredLabels(s *sim.Story) {
	for _, name := range []string{"a", "b", "c"} {
		vm := sim.ReplaceVM()
		vm.Require = map[string]string{"name": s.Machines[1].Name}
		s.MustDo(client.Create, name, vm)
		s.AwaitRunning(name)
	}
}

// Two of five servers are being removed. They are partitioned together with a third before the
// configuration change is committed.
func twoServersLeave(s *sim.Story) {
	leader := s.Leader()
	stays := s.Another(leader)
	side, leave := 0, []*world.Machine{}
	for _, m := range s.Machines {
		if m != leader && m != stays {
			side |= 1 << m.Index
			leave = append(leave, m)
		}
	}
	leave = leave[1:]
	s.Wait(time.Second) // let the last join complete
	for _, m := range leave {
		s.Submit(client.RemoveNode, m.Name, nil)
	}
	s.Until("all know that both are to leave", 5*time.Second, func() bool {
		last := uint64(0)
		for _, m := range leave {
			n := s.View().NodeByName(m.Name)
			if s.Leader() != leader || n.GetServer() != logv1.ServerState_SERVER_STATE_LEAVING {
				return false
			}
			last = max(last, n.Revision)
		}
		return !slices.ContainsFunc(s.Machines, func(m *world.Machine) bool { return m.Applied() < last })
	})
	s.Wait(5 * time.Millisecond) // let their acknowledgements arrive
	s.Inject(fault.Split{Side: side, For: 10 * time.Second})
	for i := range 20 {
		s.Submit(client.Create, fmt.Sprintf("vm%d", i), sim.ReplaceVM())
	}
	s.Wait(time.Minute)
}

var fiveServers = sim.Config{Servers: 5}

var soonAtRest = sim.Config{Settings: &logv1.Settings{LongLeaseMs: 20_000}}

// A paused VM crashes, and must be paused again after its restart.
func pausedCrashes(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.ReplaceVM())
	_, host := s.AwaitRunning("a")
	s.MustDo(client.PauseVM, "a", nil)
	s.Until("a is paused", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.VM("a").GetStatus().GetPhase() == logv1.Phase_PHASE_PAUSED
	})
	s.Inject(fault.GuestCrash{Node: host.Number()})
	s.Wait(10 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// A guest with the restart policy never reboots.
func rebootsOnce(s *sim.Story) {
	vm := sim.ReplaceVM()
	vm.Restart = logv1.RestartPolicy_RESTART_POLICY_NEVER
	s.MustDo(client.Create, "a", vm)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.GuestReboot{Node: host.Number()})
	s.Wait(10 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// A VM with the restart policy never has ended, and then its host is lost.
func loseHostOfFinishedVM(s *sim.Story) {
	vm := sim.ReplaceVM()
	vm.Restart = logv1.RestartPolicy_RESTART_POLICY_NEVER
	s.MustDo(client.Create, "a", vm)
	_, host := s.AwaitRunning("a")
	s.Inject(fault.GuestCrash{Node: host.Number()})
	s.Wait(5 * time.Second)
	s.Inject(fault.Isolate{Node: host.Number(), For: time.Minute})
	s.Wait(time.Minute)
}

// runOnFourthNode runs a VM on n4, which is not a server.
func runOnFourthNode(s *sim.Story, vm *logv1.VMSpec) *world.Machine {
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

// A VM fails twice on its host, and starts before the host receives the order to let another one try.
func startsBeforeItLeaves(s *sim.Story) {
	host := s.Another(s.Leader())
	others := func(f func(*world.Machine)) {
		for _, m := range s.Machines {
			if m != host {
				f(m)
			}
		}
	}
	others(func(m *world.Machine) { s.MustDo(client.Cordon, m.Name, nil) })
	s.ArmFailpoint(host, "ForkFails")
	s.ArmFailpoint(host, "ForkFails")
	s.Submit(client.Create, "a", sim.ReplaceVM())
	s.Until("its host has reported it", 10*time.Second, func() bool {
		v := s.View()
		return v != nil && v.VM("a").GetStatus().GetSequence() != 0
	})
	others(func(m *world.Machine) { s.MustDo(client.Uncordon, m.Name, nil) })
	others(func(m *world.Machine) {
		s.Inject(fault.OneWay{From: m.Number(), To: host.Number(), For: 8 * time.Second})
	})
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

// An operator confirms that a responding host is off.
func offByMistake(s *sim.Story) {
	host := runOnFourthNode(s, sim.ReplaceVM())
	s.Submit(client.ConfirmOff, host.Name, nil)
	s.Wait(time.Minute)
}

// A fenced host is removed as lost while its VM still runs under the long lease.
func lostWhenFenced(s *sim.Story) {
	host := runOnFourthNode(s, sim.WaitVM())
	s.Inject(fault.Isolate{Node: host.Number(), For: 2 * time.Minute})
	s.Until("its epoch is fenced", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.NodeByName(host.Name).GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_FENCED
	})
	s.Submit(client.RemoveLostNode, host.Name, nil)
	s.Wait(time.Minute)
}

// A host with a WaitVM is off permanently, and is removed as lost.
func lostPermanently(s *sim.Story) {
	host := runOnFourthNode(s, sim.WaitVM())
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Hour})
	for range 30 {
		if op := s.Do(&client.Operation{Verb: client.RemoveLostNode, Name: host.Name}); op.Ended() && !op.Unknown && op.Error == nil {
			s.Wait(time.Minute)
			return
		}
		s.Wait(5 * time.Second)
	}
	s.Fail("a story continues", "%s is not given up", host.Name)
}

var soonLost = sim.Config{Servers: 3, Hosts: 1, Settings: &logv1.Settings{RenewMs: 1000, LeaseMs: 6000, LongLeaseMs: 20_000}}

// A VM uses a file for longer than unused files are kept.
func twoHours(s *sim.Story) {
	s.MustDo(client.Create, "a", sim.NixVM())
	s.AwaitRunning("a")
	s.Wait(2 * time.Hour)
}

var oneFile = sim.Config{Servers: 1, Mix: &sim.Mix{Rates: world.Rates{Latency: time.Millisecond}, Workload: client.Workload{Names: 1, Files: 1}}}

func liveMigration(s *sim.Story) {
	beginMigration(s)
	s.Until("it has moved", time.Minute, func() bool { return s.Migration("a").GetState() == logv1.MigrationState_MIGRATION_STATE_DONE })
	s.AwaitRunning("a")
}

func nixMigration(s *sim.Story) {
	beginMigrationOf(s, sim.MigratableNixVM())
	s.Until("it has moved", time.Minute, func() bool { return s.Migration("a").GetState() == logv1.MigrationState_MIGRATION_STATE_DONE })
	s.AwaitRunning("a")
}

// beginMigration starts a live migration between two followers, so that their messages to and from
// the leader can be delayed.
func beginMigration(s *sim.Story) (from, to *world.Machine) {
	return beginMigrationOf(s, sim.ImageVM())
}

func beginMigrationOf(s *sim.Story, spec *logv1.VMSpec) (from, to *world.Machine) {
	s.UploadImage()
	leader := s.Leader()
	s.MustDo(client.Cordon, leader.Name, nil)
	s.MustDo(client.Create, "a", spec)
	s.AwaitRunning("a")
	from = s.StartMigration("a")
	s.Until("it has a target", time.Minute, func() bool { to = s.MigrationPeer("a"); return to != nil })
	return from, to
}

// beginVolumeMigration is beginMigration for a VM with a volume.
func beginVolumeMigration(s *sim.Story) (from, to *world.Machine) {
	s.UploadImage()
	s.CreateVolume()
	leader := s.Leader()
	s.MustDo(client.Cordon, leader.Name, nil)
	s.MustDo(client.Create, "a", sim.VolumeVM())
	s.AwaitRunning("a")
	s.AwaitVolume()
	from = s.StartMigration("a")
	s.Until("it has a target", time.Minute, func() bool { to = s.MigrationPeer("a"); return to != nil })
	return from, to
}

func awaitMigration(s *sim.Story, state logv1.MigrationState) {
	s.Until("its move has ended", 3*time.Minute, func() bool { return s.Migration("a").GetState() == state })
}

// A new VM waits for the cordoned host that has its volume, although other hosts are free.
func volumeOnCordonedHost(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "a", sim.VolumeVM())
	_, host := s.AwaitRunning("a")
	s.AwaitVolume()
	s.MustDo(client.Delete, "a", nil)
	s.Until("the VM is deleted", time.Minute, func() bool { return s.View() != nil && s.View().VM("a") == nil })
	s.MustDo(client.Cordon, host.Name, nil)
	s.MustDo(client.Create, "b", sim.VolumeVM())
	s.Wait(10 * time.Second)
	s.MustDo(client.Uncordon, host.Name, nil)
	s.AwaitRunning("b")
}

func volumeMigration(s *sim.Story) {
	beginVolumeMigration(s)
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_DONE)
	s.AwaitRunning("a")
}

// A migration fails: the volume stays on the source, and the target keeps no copy.
func volumeStays(s *sim.Story) {
	from, _ := beginVolumeMigration(s)
	s.ArmFailpoint(from, "StreamBreaks")
	awaitMigration(s, logv1.MigrationState_MIGRATION_STATE_FAILED)
	s.Heal()
	s.CheckEnd()
}

// The target learns late that the volume has moved, and the source learns it at once.
func volumeTargetLags(s *sim.Story) {
	from, to := beginVolumeMigration(s)
	awaitSending(s)
	s.Until("it is handed over", time.Minute, func() bool { return s.HandedOver(from, "a") })
	delayIncoming(s, to, 8*time.Second)
	s.Wait(30 * time.Second)
	s.AwaitRunning("a")
}

// The target loses power after the switch, before its guest has written anything.
func volumeLosesPower(s *sim.Story) {
	from, to := beginVolumeMigration(s)
	awaitSending(s)
	s.Until("it is handed over", time.Minute, func() bool { return s.HandedOver(from, "a") })
	delayIncoming(s, to, 8*time.Second)
	s.Until("it has switched", time.Minute, func() bool {
		return s.Migration("a").GetState() >= logv1.MigrationState_MIGRATION_STATE_SWITCHED
	})
	s.Inject(fault.PowerLoss{Node: to.Number(), For: 3 * time.Second})
	s.Wait(2 * time.Minute)
	s.Heal()
	s.CheckEnd()
}

func awaitSending(s *sim.Story) {
	s.Until("it is sent", time.Minute, func() bool {
		return s.Migration("a").GetState() == logv1.MigrationState_MIGRATION_STATE_SENDING
	})
}

// The target has the whole guest, but the source resumes it, and the source's reports are delayed.
func lastPieceLost(s *sim.Story) {
	from, _ := beginMigration(s)
	s.ArmFailpoint(from, "LastPieceLost")
	awaitSending(s)
	delayOutgoing(s, from, 5*time.Second)
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
}

// migrateUntilHandover runs a migration up to the handover, while the target's reports are delayed.
func migrateUntilHandover(s *sim.Story) (from, to *world.Machine) {
	from, to = beginMigration(s)
	awaitSending(s)
	delayOutgoing(s, to, 7*time.Second)
	s.Until("it is handed over", time.Minute, func() bool { return s.HandedOver(from, "a") })
	return from, to
}

// The source's guest is killed between the handover and the switch.
func sourceDiesHandedOver(s *sim.Story) {
	from, _ := migrateUntilHandover(s)
	s.KillVM(from, "a")
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
}

// The target's loaded guest is killed before the switch.
func targetDiesLoaded(s *sim.Story) {
	_, to := migrateUntilHandover(s)
	s.Wait(500 * time.Millisecond)
	s.KillVM(to, "a")
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
}

// A migration is cancelled after the handover.
func cancelAfterHandover(s *sim.Story) {
	from, _ := migrateUntilHandover(s)
	s.Until("the state knows", time.Minute, func() bool {
		return s.Migration("a").GetState() == logv1.MigrationState_MIGRATION_STATE_HANDED_OVER
	})
	op := s.Submit(client.CancelMigration, "a", nil)
	s.Until("there is an answer", time.Minute, op.Ended)
	if op.Error == nil {
		s.Fail("what has left is not called back", "a move from %s is called off after its hand-over", from.Name)
	}
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
}

// A migration is cancelled. The target learns that late, and keeps reporting its progress.
func cancelMigration(s *sim.Story) {
	_, to := beginMigration(s)
	awaitSending(s)
	delayIncoming(s, to, 5*time.Second)
	s.MustDo(client.CancelMigration, "a", nil)
	s.Wait(20 * time.Second)
	s.AwaitRunning("a")
	s.Heal()
	s.CheckEnd()
}

// The memory of a running VM is reduced, and then raised again.
func resizeMemory(s *sim.Story) {
	s.UploadImage()
	with := func(mib uint64) *logv1.VMSpec {
		vm := sim.ImageVM()
		vm.OnUpdate, vm.MemoryMib = logv1.OnUpdate_ON_UPDATE_NEXT_START, mib
		return vm
	}
	s.MustDo(client.Create, "a", with(1024))
	s.AwaitRunning("a")
	for _, mib := range []uint64{256, 512} {
		s.MustDo(client.Update, "a", with(mib))
		s.Wait(10 * time.Second)
	}
	s.Heal()
	s.CheckEnd()
}

func releaseDevice(s *sim.Story) {
	s.UploadImage()
	with := func(n uint32) *logv1.VMSpec {
		vm := sim.ImageVM()
		vm.OnUpdate = logv1.OnUpdate_ON_UPDATE_NEXT_START
		vm.Devices = []*logv1.DeviceRequest{{Kind: "gpu", Count: n}}
		return vm
	}
	s.MustDo(client.Create, "a", with(2))
	_, host := s.AwaitRunning("a")
	for _, m := range s.Machines {
		if m != host {
			s.MustDo(client.Cordon, m.Name, nil)
		}
	}
	s.MustDo(client.Update, "a", with(1))
	s.MustDo(client.Create, "b", with(1))
	s.Wait(20 * time.Second)
	s.MustDo(client.Restart, "a", nil)
	s.AwaitRunning("b")
}

// A VM's virtiofsd crashes, once while the VM runs and once while it is paused. The VM must restart
// each time.
func losesShares(s *sim.Story) {
	s.UploadImage()
	for _, m := range s.Machines {
		s.ArmFailpointFor(m, "ShareLost", 10*time.Second)
		s.ArmFailpointFor(m, "ShareLost", 10*time.Second)
	}
	s.MustDo(client.Create, "a", sim.SharingVM())
	for _, paused := range []bool{false, true} {
		_, host := s.AwaitRunning("a")
		boot := s.Memory("a")
		if paused {
			s.MustDo(client.PauseVM, "a", nil)
		}
		s.Wait(11 * time.Second)
		if s.Memory("a") == boot {
			s.Fail(served, "what served the shares of a on %s has died (paused: %t), and it lives on", host.Name, paused)
		}
		if paused {
			s.MustDo(client.ResumeVM, "a", nil)
		}
	}
	s.AwaitRunning("a")
}

// A daemon crashes during a warm start. The VM must start again, although its restart policy is
// never.
func crashInWarmStart(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.WarmVM())
	_, host := s.AwaitRunning("a")
	s.Until("its boot is saved", time.Minute, func() bool { return s.HasSavedBoot(host, "a") })
	s.ArmFailpointFor(host, "WarmCrash", 2*time.Second)
	s.MustDo(client.Restart, "a", nil)
	s.Until("the daemon has died of it", time.Minute, func() bool { return !s.HasSavedBoot(host, "a") })
	s.Wait(40 * time.Second)
	if uid, _ := s.Running("a"); uid == "" {
		s.Fail(resumed, "a does not run on %s, whose daemon has died in its warm start", host.Name)
	}
}

// While an uploading server is paused, a user deletes the snapshot and takes another with the same
// name. The server's cleanup must not delete the new one.
func uploadNameReused(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.ImageVM())
	s.AwaitRunning("a")
	s.MustDo(client.CreateSnapshot, "a", nil)
	s.Until("it is taken", time.Minute, func() bool {
		return s.Snapshot("a").GetState() == logv1.SnapshotState_SNAPSHOT_STATE_READY
	})
	s.MustDo(client.DownloadArchive, "a", nil)
	s.DeleteSnapshot("a")
	op := s.Submit(client.UploadArchive, "a", nil)
	s.Until("a server brings it", time.Minute, func() bool { return s.UploadingServer() != nil })
	s.Inject(fault.Pause{Node: s.UploadingServer().Number(), For: 6 * time.Second})
	s.DeleteSnapshot("a")
	s.MustDo(client.CreateSnapshot, "a", nil)
	s.Until("it is given up", time.Minute, op.Ended)
	s.Heal()
	s.CheckEnd()
}

// A daemon crashes just after a warm start. The next daemon must send the guest its identity.
func crashAfterWarmStart(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Create, "a", sim.WarmVM())
	_, host := s.AwaitRunning("a")
	s.Until("its boot is saved", time.Minute, func() bool { return s.HasSavedBoot(host, "a") })
	s.MustDo(client.Restart, "a", nil)
	s.Until("it has gone on from that", time.Minute, func() bool { return s.NeedsIdentity("a") })
	s.Inject(fault.Crash{Node: host.Number(), After: time.Second})
	s.Wait(10 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// A VM crashes after a revert, before the leader has the host's report. The order is still pending,
// and must not be executed again.
func crashAfterRevert(s *sim.Story) {
	s.UploadImage()
	name, host := "", s.Leader()
	for _, name = range []string{"a", "b", "c"} {
		s.MustDo(client.Create, name, sim.ImageVM())
		if _, host = s.AwaitRunning(name); host != s.Leader() {
			break
		}
	}
	s.MustDo(client.CreateSnapshot, name, nil)
	s.Wait(10 * time.Second)
	boot := s.Memory(name)
	s.MustDo(client.RestoreSnapshot, name, nil)
	dropOutgoing(s, host, 8*time.Second)
	s.Until("it has begun", 4*time.Second, func() bool { return s.Memory(name) != 0 && s.Memory(name) != boot })
	s.Wait(3 * time.Second) // let the guest resume
	s.KillVM(host, name)
	s.Wait(20 * time.Second)
	s.AwaitRunning(name)
}

// drainWithoutRoom fills the only host until a VM has to wait, and then drains it.
func drainWithoutRoom(s *sim.Story) {
	spec := sim.ReplaceVM()
	spec.MemoryMib = s.View().NodeByName("n1").Host.Facts.Capacity.MemoryMib
	s.MustDo(client.Create, "a", spec)
	s.MustDo(client.Create, "b", spec)
	s.AwaitRunning("a")
	s.Inject(fault.Drained{Node: 1, Parallel: 1, For: 10 * time.Second})
	s.Wait(20 * time.Second)
	s.Heal()
	s.CheckEnd()
}

// The only host of a Nix VM's runner fails during an update. The next host builds both specs.
func stopDuringFallbackBuild(s *sim.Story) {
	s.UploadImage()
	spec := sim.NixVM()
	spec.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	first := s.Another(s.Leader())
	others := slices.DeleteFunc(slices.Clone(s.Machines), func(m *world.Machine) bool { return m == first })
	for _, m := range others {
		s.MustDo(client.Cordon, m.Name, nil)
	}
	s.MustDo(client.Create, "a", spec)
	s.AwaitRunning("a")
	s.Inject(fault.PowerLoss{Node: first.Number(), For: time.Hour})
	spec = proto.CloneOf(spec)
	spec.Vcpus++
	s.MustDo(client.Update, "a", spec)
	for _, m := range others {
		s.ArmFailpoint(m, "NixHangs")
		s.ArmFailpoint(m, "NixHangs")
		s.MustDo(client.Uncordon, m.Name, nil)
	}
	s.Until("the older spec is started", time.Minute, func() bool { return s.View().VM("a").Status.GetPhase() == logv1.Phase_PHASE_STARTING })
	s.MustDo(client.Stop, "a", nil)
	s.Wait(15 * time.Second)
	if st := s.View().VM("a").Status; st.Phase != logv1.Phase_PHASE_STOPPED {
		s.Fail(stopped, "15 s after its stop, the VM is %v", st)
	}
}

// The file of a volume vanishes, and then its host restarts.
func volumeVanishes(s *sim.Story) {
	s.UploadImage()
	s.CreateVolume()
	s.MustDo(client.Create, "a", sim.VolumeVM())
	_, host := s.AwaitRunning("a")
	s.AwaitVolume()
	s.ArmFailpoint(host, "VolumeGone")
	s.KillVM(host, "a")
	s.Until("the volume is lost", time.Minute, func() bool { return s.View().Volume("vol0").Status.Phase == logv1.VolumePhase_VOLUME_PHASE_LOST })
	s.Inject(fault.PowerLoss{Node: host.Number(), For: time.Second})
	s.Wait(time.Minute)
}

// A VM with a disk moves offline to a host that is not a server.
func offlineMoveToHost(s *sim.Story) {
	s.UploadImage()
	s.MustDo(client.Cordon, "n1", nil)
	spec := sim.MigratableNixVM()
	spec.OnHostLoss = logv1.OnHostLoss_ON_HOST_LOSS_WAIT
	s.MustDo(client.Create, "a", spec)
	_, from := s.AwaitRunning("a")
	s.MustDo(client.MigrateOffline, "a", nil)
	s.Until("it runs on the other host", 2*time.Minute, func() bool {
		_, at := s.Running("a")
		return at != nil && at != from
	})
}
