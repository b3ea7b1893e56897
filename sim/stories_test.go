package sim

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

// The tests in this file are stories: the only faults are those that they inject.

type story struct {
	*Story
	t *testing.T
}

func newStory(t *testing.T, cfg Config) *story { return newStoryWith(t, cfg, func(*world.World) {}) }

// newStoryWith is newStory with a function that changes the world before the cluster is founded.
func newStoryWith(t *testing.T, cfg Config, arrange func(*world.World)) *story {
	cfg.Seed = max(cfg.Seed, 1)
	w := New(cfg)
	s := &story{t: t}
	s.Story = &Story{Simulation: w, abort: s.checkNoFailure}
	t.Cleanup(func() {
		w.Close()
		s.checkNoFailure()
	})
	arrange(w.World)
	s.Begin()
	return s
}

// withCautiousLease gives a world the lease of 15 s, for a story that acts before the end of a lease.
func withCautiousLease(cfg Config) Config {
	cfg.Settings = &logv1.Settings{LeaseMs: record.CautiousLeaseMs}
	return cfg
}

func (s *story) checkNoFailure() {
	s.t.Helper()
	if s.Failure != nil {
		s.t.Fatalf("%s: %s\n%s", s.Failure.Promise, s.Failure.Text, strings.Join(s.Failure.Last, "\n"))
	}
}

// Three nodes, five VMs: every node gets at least one.
func TestVMsSpreadOverAllNodes(t *testing.T) {
	s := newStory(t, Config{})
	on := map[string]int{}
	for i := range 5 {
		name := fmt.Sprintf("vm%d", i)
		s.MustDo(client.Create, name, ReplaceVM())
		_, host := s.AwaitRunning(name)
		on[host.Name]++
	}
	if len(on) != 3 {
		t.Errorf("the VMs are on %v", on)
	}
	s.Heal()
	s.CheckEnd()
}

// The leader crashes: another is elected before its election timeout has
// passed, because its peers saw it hang up, and a write goes through.
func TestLeaderCrashKeepsVMsRunning(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	uid, _ := s.AwaitRunning("a")
	old := s.Leader()
	at := s.Now
	s.Inject(fault.Crash{Node: world.Number(old.Index), After: 10 * time.Second})
	s.Until("another leader", 10*time.Second, func() bool { l := s.Leader(); return l != nil && l != old })
	t.Logf("another leader after %v", time.Duration(s.Now-at))
	s.MustDo(client.Create, "b", ReplaceVM())
	if n, where := s.Live(uid); n != 1 {
		t.Errorf("the leader's crash disturbed a VM: %v", where)
	}
	s.Heal()
	s.CheckEnd()
}

// The VM of a partitioned host ends by its lease deadline, and starts elsewhere after the window.
// instancesChecker checks that the two never overlap.
func TestIsolatedHostLosesItsVM(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	uid, host := s.AwaitRunning("a")
	cut := s.Now
	s.Inject(fault.Isolate{Node: world.Number(host.Index), For: 5 * time.Minute})
	s.Until("its end", 60*time.Second, func() bool { n, _ := s.Live(uid); return n == 0 })
	died := time.Duration(s.Now - cut)
	longest := time.Duration(float64(s.Settings.LeaseMs)/0.9)*time.Millisecond + 200*time.Millisecond
	if died > longest {
		t.Errorf("it lived for %v after the cut, longer than %v", died, longest)
	}
	s.Until("its return", 2*time.Minute, func() bool { n, _ := s.Live(uid); return n == 1 })
	moved := time.Duration(s.Now - cut)
	t.Logf("it ended %v after the cut and was back after %v", died, moved)
	if _, at := s.Live(uid); at[0] == host.Name {
		t.Errorf("it came back on the isolated %s", host.Name)
	}
	if least := time.Duration(s.Settings.LeaseMs) * time.Millisecond; moved < least {
		t.Errorf("it was re-placed after %v, before the lease of %v could have ended", moved, least)
	}
	s.Heal()
	s.CheckEnd()
}

// A VM with on_host_loss wait keeps running through two minutes without a quorum.
func TestWaitVMOutlivesAnOutage(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "w", WaitVM())
	s.MustDo(client.Create, "r", ReplaceVM())
	wait, _ := s.AwaitRunning("w")
	replace, _ := s.AwaitRunning("r")
	for _, m := range s.Machines {
		s.Inject(fault.Isolate{Node: world.Number(m.Index), For: 2 * time.Minute})
	}
	s.RunFor(time.Minute)
	if n, _ := s.Live(replace); n != 0 {
		t.Error("a replace VM lives without a lease")
	}
	for range 120 {
		s.RunFor(500 * time.Millisecond)
		if n, _ := s.Live(wait); n != 1 {
			t.Fatalf("the wait VM has %d instances after %v", n, time.Duration(s.Now))
		}
	}
	s.Heal()
	s.CheckEnd()
	if got, _ := s.AwaitRunning("w"); got != wait {
		t.Errorf("the wait VM is another one: %s", got)
	}
}

// A shim that is stopped past its deadline does not keep its VM alive.
func TestStoppedShimEndsAtItsDeadline(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	uid, host := s.AwaitRunning("a")
	s.Inject(fault.ShimPause{Node: world.Number(host.Index), VM: 0, For: 5 * time.Minute})
	s.Until("its end", 60*time.Second, func() bool { n, _ := s.Live(uid); return n == 0 })
	if s.Counts["Lapse"] != 1 {
		t.Errorf("the kernel's timer rang %d times", s.Counts["Lapse"])
	}
	s.AwaitRunning("a")
	s.Heal()
	s.CheckEnd()
}

// A VM is deleted while its host is partitioned. The name is free only after the lease window, and
// the new VM has another uid.
func TestNameIsReusedOnlyAfterLeaseExpires(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	old, host := s.AwaitRunning("a")
	s.Inject(fault.Isolate{Node: world.Number(host.Index), For: 3 * time.Minute})
	s.MustDo(client.Delete, "a", nil)
	var op *client.Operation
	start := s.Now
	s.Until("the name is free", 2*time.Minute, func() bool { return s.View() != nil && s.View().VM("a") == nil })
	t.Logf("the name was free after %v", time.Duration(s.Now-start))
	if n, _ := s.Live(old); n != 0 {
		t.Error("the name is free while its VM lives")
	}
	op = s.MustDo(client.Create, "a", ReplaceVM())
	if op.VM.Uid == old {
		t.Errorf("the new VM has the old uid %s", old)
	}
	s.AwaitRunning("a")
	s.Heal()
	s.CheckEnd()
}

// A restarted daemon adopts the running VMs without disturbing them.
func TestRestartedDaemonAdopts(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	uid, host := s.AwaitRunning("a")
	d, _ := host.Dirs.Get(uid)
	before := d.Guest
	s.Inject(fault.Crash{Node: world.Number(host.Index), After: 2 * time.Second})
	for range 60 {
		s.RunFor(time.Second)
		if d.Guest != before {
			t.Fatalf("the VM was disturbed at %v", time.Duration(s.Now))
		}
	}
	s.AwaitRunning("a")
	s.Heal()
	s.CheckEnd()
}

func TestVMRestartsAfterPowerLoss(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", ReplaceVM())
	uid, host := s.AwaitRunning("a")
	s.Inject(fault.PowerLoss{Node: world.Number(host.Index), For: 10 * time.Second})
	s.Until("it runs again", 2*time.Minute, func() bool { n, _ := s.Live(uid); return n == 1 })
	s.Heal()
	s.CheckEnd()
}

func TestHostFindsNewLeaderWithinShortLease(t *testing.T) {
	s := newStory(t, Config{Servers: 3, Hosts: 1, Settings: &logv1.Settings{LeaseMs: 6000, RenewMs: 1000}})
	for _, m := range s.ServerMachines() {
		s.MustDo(client.Cordon, m.Name, nil)
	}
	s.MustDo(client.Create, "a", ReplaceVM())
	s.AwaitRunning("a")
	memory := s.Memory("a")
	s.Inject(fault.Isolate{Node: s.Leader().Number(), For: time.Minute})
	s.Wait(30 * time.Second)
	if s.Memory("a") != memory {
		t.Error("the loss of the leader has ended a VM on another machine")
	}
}
