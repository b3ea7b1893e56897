package sim

import (
	"fmt"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
)

func nixVM(inline string) *blixardv1.VMSpec {
	return &blixardv1.VMSpec{OnHostLoss: blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE,
		Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{Modules: []*blixardv1.NixosModule{
			{Source: &blixardv1.NixosModule_Inline{Inline: inline}},
		}}}}
}

// Builds are copied between hosts: losing each host of ten nixos VMs once causes no further
// evaluation.
func TestNixBuildsOnce(t *testing.T) {
	s := newStory(t, Config{Hosts: 1})
	for i := range 10 {
		spec := nixVM("{ }")
		spec.Prebuild = 1
		s.MustDo(client.Create, fmt.Sprintf("vm%d", i), spec)
	}
	for i := range 10 {
		s.AwaitRunning(fmt.Sprintf("vm%d", i))
	}
	if s.Counts["Evaluated"] != 10 {
		t.Fatalf("%d evaluations for ten VMs", s.Counts["Evaluated"])
	}
	s.Until("runners held ready", time.Minute, func() bool { return s.Counts["Prepared"] >= 10 })
	s.RunFor(20 * time.Second) // the counter may count a VM twice, so wait for all reports
	moved := 0
	for n := range 4 {
		m := s.Machines[n]
		m.Dirs.Scan(func(string, *world.Dir) bool { moved++; return true })
		s.Inject(fault.PowerLoss{Node: world.Number(n + 1), For: 90 * time.Second})
		s.RunFor(3 * time.Minute)
		s.Inject(fault.NixCollect{Node: world.Number(n + 1)})
	}
	s.Heal()
	s.CheckEnd()
	if s.Counts["Evaluated"] != 10 || moved < 10 {
		t.Fatalf("%d evaluations when %d VMs had moved", s.Counts["Evaluated"], moved)
	}
}

// An update is built while the VM runs. A rollback builds nothing, because the builds of the history
// are never collected.
func TestNixUpdateAndRollback(t *testing.T) {
	s := newStory(t, Config{})
	s.MustDo(client.Create, "a", nixVM("{ a = 1; }"))
	uid, host := s.AwaitRunning("a")
	runner := func() string { d, _ := host.Dirs.Get(uid); return d.Guest.Runner }
	first := runner()

	next := nixVM("{ a = 2; }")
	next.OnUpdate = blixardv1.OnUpdate_ON_UPDATE_RESTART
	s.MustDo(client.Update, "a", next)
	if n, _ := s.Live(uid); n != 1 || runner() != first {
		t.Fatal("the update disturbed it before it was built")
	}
	s.Until("the newer one", 2*time.Minute, func() bool { n, _ := s.Live(uid); return n == 1 && runner() != first })
	second := runner()
	s.AwaitRunning("a")

	s.Inject(fault.NixCollect{Node: world.Number(host.Index)})
	s.MustDo(client.Rollback, "a", nil)
	s.AwaitRunning("a")
	s.Inject(fault.NixCollect{Node: world.Number(host.Index)})
	if s.Counts["Evaluated"] != 2 {
		t.Fatalf("%d evaluations: the rollback built something", s.Counts["Evaluated"])
	}
	// The old spec takes effect at the next start.
	if runner() != second {
		t.Fatal("the rollback restarted it")
	}
	s.MustDo(client.Restart, "a", nil)
	s.Until("the older one", time.Minute, func() bool { n, _ := s.Live(uid); return n == 1 && runner() == first })
	s.Heal()
	s.CheckEnd()
}

func TestBootReportSurvivesLiveMove(t *testing.T) {
	s := newStory(t, Config{})
	BootReports(s.Story)
	if st := s.View().VM("a").Status; st.Reason != "BootFailed" {
		t.Errorf("after the move, the status is %v", st)
	}
}

func TestFailedUnitRestartsNothing(t *testing.T) {
	s := newStory(t, Config{})
	await := func(reason vocab.VMReason) {
		s.Until(string(reason), 5*time.Minute, func() bool { return vocab.ReasonOf(s.View().VM("a").GetStatus()) == reason })
	}
	s.MustDo(client.Create, "a", nixVM("{ }"))
	await(vocab.Running)

	s.Inject(fault.GuestBootChange{Node: 1, State: world.Number(logv1.BootState_BOOT_STATE_BOOTED)})
	await(vocab.Degraded)
	s.RunFor(5 * time.Minute)
	if status := s.View().VM("a").Status; status.Attempt != 1 {
		t.Errorf("the status is %v", status)
	}
	s.Heal()
	s.CheckEnd()
}
