package sim

import (
	"slices"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// loseUnleasedHost starts a cluster whose only host runs VMs without leases. The host fails, and a
// second one joins. The first never acknowledges leases for its VMs, so no timeout can release them.
func loseUnleasedHost(t *testing.T, cut func(host *world.Machine) fault.Fault) (s *story, host *world.Machine) {
	var late *world.Machine
	s = newStoryWith(t, Config{Servers: 3, Hosts: 1}, func(w *world.World) {
		w.Machines[1].Host = false
		w.Machines[2].Host = false
		late = w.Machines[3]
		w.Machines = w.Machines[:3]
	})
	s.MustDo(client.Create, "web", ReplaceVM())
	s.MustDo(client.Create, "db", WaitVM())
	s.MustDo(client.Create, "old", ReplaceVM())
	for _, name := range []string{"web", "db", "old"} {
		_, host = s.AwaitRunning(name)
		if l := s.View().VM(name).Placement.Lease; l != logv1.LeaseClass_LEASE_CLASS_NONE {
			t.Fatalf("%s is bound: %v", name, l)
		}
	}
	s.Inject(cut(host))
	s.Machines = append(s.Machines, late)
	late.PowerOn()
	op := s.MustDo(client.AddNode, late.Name, nil)
	if err := late.JoinCluster(op.Node, s.ServerList()); err != nil {
		t.Fatal(err)
	}
	s.Until("the second host's epoch", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.Node(late.ID).GetHost().GetEpochState() == logv1.EpochState_EPOCH_STATE_ACTIVE
	})
	return s, host
}

// mustBeRefused runs an operation that must fail, and returns the error message.
func (s *story) mustBeRefused(verb client.Verb, name string) string {
	s.t.Helper()
	op := s.Do(&client.Operation{Verb: verb, Name: name})
	s.checkNoFailure()
	if op.Error == nil {
		s.t.Fatalf("%v was not refused", op)
	}
	return op.Error.GetMessage()
}

// awaitSuspect waits until the leader marks a host as suspect.
func (s *story) awaitSuspect(host *world.Machine) {
	s.t.Helper()
	s.Until("its silence is noticed", time.Minute, func() bool {
		v := s.View()
		return v != nil && v.Node(host.ID).GetHost().GetSuspect()
	})
}

// Only an operator's confirmation releases the unleased VMs of a lost host. The host's name is free
// before that. If the machine returns, it learns of its removal.
func TestUnleasedVMsOfLostHostNeedConfirmation(t *testing.T) {
	s, host := loseUnleasedHost(t, func(m *world.Machine) fault.Fault {
		return fault.PowerLoss{Node: world.Number(m.Index), For: 24 * time.Hour}
	})
	t.Log(s.mustBeRefused(client.RemoveNode, host.Name))
	t.Log(s.mustBeRefused(client.RemoveLostNode, host.Name))
	t.Log(s.mustBeRefused(client.ConfirmOff, host.Name))
	s.MustDo(client.Delete, "old", nil)
	s.awaitSuspect(host)
	s.MustDo(client.RemoveLostNode, host.Name, nil)
	if s.View().NodeByName(host.Name) != nil {
		t.Error("its name is not free")
	}
	s.Until("it does not vote", 5*time.Second, func() bool { return !slices.Contains(s.View().Meta().Voters, host.ID) })
	s.RunFor(5 * time.Minute)
	if v := s.View(); v.VM("old") == nil || v.VM("web").GetPlacement().GetNodeId() != host.ID {
		t.Fatal("a window released what nothing binds")
	}
	s.MustDo(client.ConfirmOff, s.View().Node(host.ID).Name, nil)
	s.Until("all of it is released", 5*time.Second, func() bool { return s.View().Node(host.ID) == nil })
	if _, at := s.AwaitRunning("web"); at.Name != "n4" {
		t.Errorf("it runs on %s", at.Name)
	}
	v := s.View()
	if v.VM("old") != nil || v.VM("db").GetRun() || v.VM("db").GetStatus().GetPhase() != logv1.Phase_PHASE_STOPPED {
		t.Errorf("old %v, db %v", v.VM("old"), v.VM("db"))
	}
	s.MustDo(client.Get, "db", nil) // the response names the missing disk, which Start then gives up
	s.MustDo(client.Start, "db", nil)
	s.AwaitRunning("db")
	s.Heal()
	s.Until("the returned machine is told", time.Minute, func() bool { return host.Daemon != nil && host.Daemon.Node.Status().Removed })
	s.CheckEnd()
}

// A host is removed as lost while it is only cut off. The VM starts elsewhere when its lease
// has ended, and not before, and a new machine with the host's name gets nothing of it.
func TestReusedHostNameKeepsLeases(t *testing.T) {
	var spare *world.Machine
	s := newStoryWith(t, withCautiousLease(Config{Servers: 3, Hosts: 1}), func(w *world.World) {
		spare = w.Machines[3]
		w.Machines = w.Machines[:3]
	})
	s.MustDo(client.Create, "web", ReplaceVM())
	vm, host := s.AwaitRunning("web")
	s.Inject(fault.Isolate{Node: world.Number(host.Index), For: time.Hour})
	s.awaitSuspect(host)
	s.MustDo(client.RemoveLostNode, host.Name, nil)
	if n := len(s.RunningGuests[vm]); n != 1 || s.View().VM("web").GetPlacement().GetNodeId() != host.ID {
		t.Fatalf("%d instances run or are suspended, placed on %d", n, s.View().VM("web").GetPlacement().GetNodeId())
	}
	s.Machines = append(s.Machines, spare)
	spare.PowerOn()
	op := s.Do(&client.Operation{Verb: client.AddNode, Name: host.Name, Machine: spare})
	s.checkNoFailure()
	if op.Error != nil || op.Node.GetId() == host.ID {
		t.Fatalf("%v: %v", op, op.Error)
	}
	spare.NodeName = host.Name
	if err := spare.JoinCluster(op.Node, s.ServerList()); err != nil {
		t.Fatal(err)
	}
	s.Until("three servers vote", 10*time.Second, func() bool { return len(s.View().Meta().Voters) == 3-s.missingVoters(spare) })
	s.Until("the lease has ended", 15*time.Second, func() bool { return host.Guests[0].Suspended })
	if _, at := s.AwaitRunning("web"); at == host {
		t.Error("it runs where it was")
	}
	s.Heal()
	s.Until("the returned machine is told", time.Minute, func() bool { return host.Daemon.Node.Status().Removed })
	s.CheckEnd()
}

// missingVoters returns 1 if a replacement machine is not a server.
func (s *story) missingVoters(m *world.Machine) int {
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
	s, host := loseUnleasedHost(t, func(m *world.Machine) fault.Fault {
		return fault.Isolate{Node: world.Number(m.Index), For: 24 * time.Hour}
	})
	for _, name := range []string{"web", "db", "old"} {
		s.MustDo(client.Delete, name, nil) // otherwise the wrong confirmation would cause two instances
	}
	s.awaitSuspect(host)
	s.Do(&client.Operation{Verb: client.RemoveLostNode, Name: host.Name, Off: true})
	s.Until("it is given up", 20*time.Second, func() bool { return s.View() != nil && s.View().Node(host.ID) == nil })
	if restart {
		s.Inject(fault.Crash{Node: world.Number(host.Index), After: time.Second})
		s.RunFor(10 * time.Second)
	}
	alive := 0
	files := 0
	count := func() {
		alive = 0
		files = 0
		host.Dirs.Scan(func(_ string, d *world.Dir) bool {
			files++
			if d.HasProcess() {
				alive++
			}
			return true
		})
	}
	count()
	if alive != 3 {
		t.Fatalf("%d are alive while the host hears nothing", alive)
	}
	s.Heal()
	s.Until("their end", time.Minute, func() bool { count(); return alive == 0 })
	s.RunFor(time.Minute)
	count()
	if alive != 0 || files != 3 {
		t.Errorf("%d are alive, %d have files", alive, files)
	}
	s.CheckEnd()
}
