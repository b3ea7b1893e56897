package sim

import (
	"slices"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// loseUnleasedHost starts a cluster whose only host runs VMs without leases. The host fails, and a
// second one joins. The first never acknowledges leases for its VMs, so no timeout can release them.
func loseUnleasedHost(t *testing.T, cut func(host *Machine) Fault) (s *story, host *Machine) {
	var late *Machine
	s = newStoryWith(t, Config{Servers: 3, Hosts: 1}, func(w *World) {
		w.machines[1].Host, w.machines[2].Host = false, false
		late = w.machines[3]
		w.machines = w.machines[:3]
	})
	s.Order(Create, "web", ReplaceVM())
	s.Order(Create, "db", WaitVM())
	s.Order(Create, "old", ReplaceVM())
	for _, name := range []string{"web", "db", "old"} {
		_, host = s.AwaitRunning(name)
		if l := s.View().VM(name).Placement.Lease; l != logv1.LeaseClass_LEASE_CLASS_NONE {
			t.Fatalf("%s is bound: %v", name, l)
		}
	}
	s.Strike(cut(host))
	s.machines = append(s.machines, late)
	late.powerOn()
	op := s.Order(AddMember, late.Name, nil)
	if err := late.joinCluster(op.Node, s.serverList()); err != nil {
		t.Fatal(err)
	}
	s.Until("the second host's epoch", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.Node(late.id).GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
	})
	return s, host
}

// mustBeRefused runs an operation that must fail, and returns the error message.
func (s *story) mustBeRefused(verb Verb, name string) string {
	s.t.Helper()
	op := s.Do(&Operation{Verb: verb, Name: name})
	s.checkNoFailure()
	if op.Error == nil {
		s.t.Fatalf("%v was not refused", op)
	}
	return op.Error.GetMessage()
}

// awaitSuspect waits until the leader marks a host as suspect.
func (s *story) awaitSuspect(host *Machine) {
	s.t.Helper()
	s.Until("its silence is noticed", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.Node(host.id).GetHost().GetSuspect()
	})
}

// Only an operator's confirmation releases the unleased VMs of a lost host. The host's name is free
// before that. If the machine returns, it learns of its removal.
func TestUnleasedVMsOfLostHostNeedConfirmation(t *testing.T) {
	s, host := loseUnleasedHost(t, func(m *Machine) Fault { return PowerLoss{N(m.Index), 24 * time.Hour} })
	t.Log(s.mustBeRefused(RemoveMember, host.Name))
	t.Log(s.mustBeRefused(LoseMember, host.Name))
	t.Log(s.mustBeRefused(ConfirmOff, host.Name))
	s.Order(Delete, "old", nil)
	s.awaitSuspect(host)
	s.Order(LoseMember, host.Name, nil)
	if s.View().NodeByName(host.Name) != nil {
		t.Error("its name is not free")
	}
	s.Until("it does not vote", 5*time.Second, func() bool { return !slices.Contains(s.View().Meta().Voters, host.id) })
	s.RunFor(5 * time.Minute)
	if v := s.View(); v.VM("old") == nil || v.VM("web").GetPlacement().GetNodeId() != host.id {
		t.Fatal("a window released what nothing binds")
	}
	s.Order(ConfirmOff, s.View().Node(host.id).Name, nil)
	s.Until("all of it is released", 5*time.Second, func() bool { return s.View().Node(host.id) == nil })
	if _, at := s.AwaitRunning("web"); at.Name != "n4" {
		t.Errorf("it runs on %s", at.Name)
	}
	v := s.View()
	if v.VM("old") != nil || v.VM("db").GetRun() || v.VM("db").GetStatus().GetPhase() != logv1.Phase_PHASE_STOPPED {
		t.Errorf("old %v, db %v", v.VM("old"), v.VM("db"))
	}
	s.Order(Get, "db", nil) // the response names the missing disk, which Start then gives up
	s.Order(Start, "db", nil)
	s.AwaitRunning("db")
	s.Heal()
	s.Until("the returned machine is told", time.Minute, func() bool { return host.daemon != nil && host.daemon.node.Status().Removed })
	s.Rest()
}

// A host is removed as lost while it is only cut off. The VM starts elsewhere when its lease
// has ended, and not before, and a new machine with the host's name gets nothing of it.
func TestReusedHostNameKeepsLeases(t *testing.T) {
	var spare *Machine
	s := newStoryWith(t, Config{Servers: 3, Hosts: 1}, func(w *World) {
		spare = w.machines[3]
		w.machines = w.machines[:3]
	})
	s.Order(Create, "web", ReplaceVM())
	vm, host := s.AwaitRunning("web")
	s.Strike(Isolate{N(host.Index), time.Hour})
	s.awaitSuspect(host)
	s.Order(LoseMember, host.Name, nil)
	if n, _ := s.Live(vm); n != 1 || s.View().VM("web").GetPlacement().GetNodeId() != host.id {
		t.Fatalf("%d live, placed on %d", n, s.View().VM("web").GetPlacement().GetNodeId())
	}
	s.machines = append(s.machines, spare)
	spare.powerOn()
	op := s.Do(&Operation{Verb: AddMember, Name: host.Name, machine: spare})
	if s.checkNoFailure(); op.Error != nil || op.Node.GetId() == host.id {
		t.Fatalf("%v: %v", op, op.Error)
	}
	spare.nodeName = host.Name
	if err := spare.joinCluster(op.Node, s.serverList()); err != nil {
		t.Fatal(err)
	}
	s.Until("three servers vote", 10*time.Second, func() bool { return len(s.View().Meta().Voters) == 3-s.missingVoters(spare) })
	s.Until("the lease has ended", 15*time.Second, func() bool { return len(host.guests) == 0 })
	if _, at := s.AwaitRunning("web"); at == host {
		t.Error("it runs where it was")
	}
	s.Heal()
	s.Until("the returned machine is told", time.Minute, func() bool { return host.daemon.node.Status().Removed })
	s.Rest()
}

// missingVoters returns 1 if a replacement machine is not a server.
func (s *story) missingVoters(m *Machine) int {
	if m.Server {
		return 0
	}
	return 1
}

// An operator wrongly confirms that a partitioned host is off. On its return, the host stops its
// unleased VMs and keeps their files, even after a daemon restart.
func TestRemovedHostStopsItsVMs(t *testing.T) {
	t.Run("its daemon runs on", func(t *testing.T) { testRemovedHost(t, false) })
	t.Run("its daemon has started again", func(t *testing.T) { testRemovedHost(t, true) })
}

func testRemovedHost(t *testing.T, restart bool) {
	s, host := loseUnleasedHost(t, func(m *Machine) Fault { return Isolate{N(m.Index), 24 * time.Hour} })
	for _, name := range []string{"web", "db", "old"} {
		s.Order(Delete, name, nil) // otherwise the wrong confirmation would cause two copies
	}
	s.awaitSuspect(host)
	s.Do(&Operation{Verb: LoseMember, Name: host.Name, off: true})
	s.Until("it is given up", 20*time.Second, func() bool { return s.View() != nil && s.View().Node(host.id) == nil })
	if restart {
		s.Strike(Crash{N(host.Index), time.Second})
		s.RunFor(10 * time.Second)
	}
	alive, files := 0, 0
	count := func() {
		alive, files = 0, 0
		host.dirs.Scan(func(_ string, d *vmDir) bool {
			files++
			if d.hasProcess() {
				alive++
			}
			return true
		})
	}
	if count(); alive != 3 {
		t.Fatalf("%d are alive while the host hears nothing", alive)
	}
	s.Heal()
	s.Until("their end", time.Minute, func() bool { count(); return alive == 0 })
	s.RunFor(time.Minute)
	if count(); alive != 0 || files != 3 {
		t.Errorf("%d are alive, %d have files", alive, files)
	}
	s.Rest()
}
