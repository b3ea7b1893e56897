package sim

import (
	"fmt"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

func nixVM(inline string) *logv1.VMSpec {
	return &logv1.VMSpec{OnHostLoss: logv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
		Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{Modules: []*logv1.NixosModule{
			{Source: &logv1.NixosModule_Inline{Inline: inline}},
		}}}}
}

// Builds are copied between hosts: losing each host of ten NixOS VMs once causes no further
// evaluation.
func TestNixBuildsOnce(t *testing.T) {
	s := newStory(t, Config{Hosts: 1})
	for i := range 10 {
		spec := nixVM("{ }")
		spec.Prebuild = 1
		s.Order(Create, fmt.Sprintf("vm%d", i), spec)
	}
	for i := range 10 {
		s.AwaitRunning(fmt.Sprintf("vm%d", i))
	}
	if s.counts["Evaluated"] != 10 {
		t.Fatalf("%d evaluations for ten VMs", s.counts["Evaluated"])
	}
	s.Until("runners held ready", time.Minute, func() bool { return s.counts["Prepared"] >= 10 })
	s.RunFor(20 * time.Second) // the counter may count a VM twice, so wait for all reports
	moved := 0
	for n := range 4 {
		m := s.machines[n]
		m.dirs.Scan(func(string, *vmDir) bool { moved++; return true })
		s.Strike(PowerLoss{N(n + 1), 90 * time.Second})
		s.RunFor(3 * time.Minute)
		s.Strike(NixCollect{N(n + 1)})
	}
	s.Heal()
	s.Rest()
	if s.counts["Evaluated"] != 10 || moved < 10 {
		t.Fatalf("%d evaluations when %d VMs had moved", s.counts["Evaluated"], moved)
	}
}

// An update is built while the VM runs. A rollback builds nothing, because the current and the
// previous build are never collected.
func TestNixUpdateAndRollback(t *testing.T) {
	s := newStory(t, Config{})
	s.Order(Create, "a", nixVM("{ a = 1; }"))
	uid, host := s.AwaitRunning("a")
	runner := func() string { d, _ := host.dirs.Get(uid); return d.guest.runner }
	first := runner()

	next := nixVM("{ a = 2; }")
	next.OnUpdate = logv1.OnUpdate_ON_UPDATE_RESTART
	s.Order(Update, "a", next)
	if n, _ := s.Live(uid); n != 1 || runner() != first {
		t.Fatal("the update disturbed it before it was built")
	}
	s.Until("the newer one", 2*time.Minute, func() bool { n, _ := s.Live(uid); return n == 1 && runner() != first })
	second := runner()
	s.AwaitRunning("a")

	s.Strike(NixCollect{N(host.Index)})
	s.Order(Rollback, "a", nil)
	s.AwaitRunning("a")
	s.Strike(NixCollect{N(host.Index)})
	if s.counts["Evaluated"] != 2 {
		t.Fatalf("%d evaluations: the rollback built something", s.counts["Evaluated"])
	}
	// The old spec takes effect at the next start.
	if runner() != second {
		t.Fatal("the rollback restarted it")
	}
	s.Order(Restart, "a", nil)
	s.Until("the older one", time.Minute, func() bool { n, _ := s.Live(uid); return n == 1 && runner() == first })
	s.Heal()
	s.Rest()
}
