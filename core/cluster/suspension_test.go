package cluster

import (
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// freezingScene returns webScene with the default lease, in which ant can freeze.
func freezingScene(t *testing.T) *scene {
	s := newScene(t, "ant", "bee")
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{LeaseMs: 4_000}})
	s.changeFacts("ant", fields{"Freezes": true})
	s.runVM("web", statelessSpec())
	return s
}

func (s *scene) suspectLapsed(host string) {
	s.apply(&logv1.SuspectOp{NodeId: s.id(host), Epoch: s.node(host).Host.Epoch, Suspect: true, Lapsed: true})
}

func (s *scene) setOnLeaseEnd(vm string, how blixardv1.OnLeaseEnd) {
	s.accept(&logv1.UpdateVMOp{Name: vm, Spec: edited(statelessSpec(), fields{"OnLeaseEnd": how})})
}

func TestShownReasonOnSuspectHost(t *testing.T) {
	for _, test := range []struct {
		name    string
		before  func(*scene)
		reason  vocab.VMReason
		message string
	}{
		{"a host that freezes", func(*scene) {}, vocab.Suspended, "if the machine is still on, the VM is suspended from the end of its lease of 4s"},
		{"a host that can't freeze", func(s *scene) { s.changeFacts("ant", fields{"Freezes": false}) }, vocab.HostSilent, "was running"},
		{"a host that restarts", func(s *scene) { s.changeFacts("ant", fields{"Restarting": true}) }, vocab.HostSilent, "its lease of 30s"},
		{"a VM whose kill policy takes effect at the next start", func(s *scene) {
			s.setOnLeaseEnd("web", blixardv1.OnLeaseEnd_ON_LEASE_END_KILL)
		}, vocab.Suspended, "its lease of 15s"},
		{"a VM that was started with the kill policy", func(s *scene) {
			s.setOnLeaseEnd("web", blixardv1.OnLeaseEnd_ON_LEASE_END_KILL)
			s.observe("web")
		}, vocab.HostSilent, "was running"},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := freezingScene(t)
			test.before(s)
			s.suspect("ant", true)

			status := s.WithDerivedStatus(s.VM("web")).Status
			message := text.Sentence(status.Message)
			if status.Phase != logv1.Phase_PHASE_UNREACHABLE || vocab.ReasonOf(status) != test.reason || !strings.Contains(message, test.message) {
				t.Errorf("the VM is %s, %s: %s", status.Phase, status.Reason, message)
			}
		})
	}
}

func TestLeaseShrinksOnlyForInstanceThatIsSuspended(t *testing.T) {
	s := freezingScene(t)
	s.setOnLeaseEnd("web", blixardv1.OnLeaseEnd_ON_LEASE_END_KILL)
	s.observe("web")

	s.setOnLeaseEnd("web", blixardv1.OnLeaseEnd_ON_LEASE_END_SUSPEND)
	s.wantVM("web", fields{"Placement.TargetLeaseMs": 15_000})

	s.observe("web") // the next start
	s.wantVM("web", fields{"Placement.TargetLeaseMs": 4_000})
}

// Seed 4005611: the source starts the newest spec after the target has got its lease.
func TestLeaseFollowsSpecThatStartedDuringMove(t *testing.T) {
	s := newScene(t, "ant", "bee")
	s.accept(&logv1.SetSettingsOp{Settings: &logv1.Settings{LeaseMs: 4_000}})
	s.changeFacts("bee", fields{"Freezes": true})
	spec := withDisks(replace, "data")
	s.runVM("web", edited(spec, fields{"OnLeaseEnd": blixardv1.OnLeaseEnd_ON_LEASE_END_KILL}))
	s.reportInventory("ant", 9)

	s.accept(&logv1.UpdateVMOp{Name: "web", Spec: spec})
	s.accept(&logv1.MigrateVMOp{Name: "web", Offline: true})
	s.wantVM("web", fields{"Migration.Other.TargetLeaseMs": 15_000})

	s.observe("web") // the next start
	s.advanceTo(switched)
	s.wantVM("web", fields{"Placement.Node": "bee", "Placement.TargetLeaseMs": 4_000})
}

func TestVMIsShownSuspendedOnHostWithoutGrants(t *testing.T) {
	s := freezingScene(t)
	s.suspectLapsed("ant")
	wantEqual(t, text.Sentence(s.WithDerivedStatus(s.VM("web")).Status.Message),
		"the host ant responds, but the answers of the servers do not reach it; the VM is suspended from the end of its lease of 4s")
}

func TestSuspensionHasAnEventAtEachEnd(t *testing.T) {
	s := freezingScene(t)
	s.suspect("ant", true)
	s.wantEvent("VMSuspended", "web", "ant", text.VMSuspended.With())
	s.suspect("ant", false)

	seen := fields{"Suspensions": &logv1.Suspensions{Count: 1, LastMs: 61_500, LongestMs: 61_500}}
	s.observe("web", seen)
	s.wantEvents(event{"VMContinued", "web", "ant", text.VMContinued.With("1m1.5s")})
	s.wantVM("web", fields{"Status.Suspensions.Count": 1})

	s.observe("web", seen)
	s.wantEvents()

	// The next instance counts from 0 again.
	s.observe("web", seen, fields{"Attempt": 5})
	s.wantEvent("VMContinued", "web", "ant", text.VMContinued.With("1m1.5s"))
}

func TestExplainTellsWhetherAFenceIsComing(t *testing.T) {
	for _, test := range []struct {
		name string
		lose func(*scene)
		want string
	}{
		{"another host fits", func(s *scene) { s.suspect("ant", true) },
			"UTC if the machine still answers other hosts; if its machine is off"},
		{"no other host fits", func(s *scene) {
			s.suspect("bee", true)
			s.suspect("ant", true)
		}, "no other host can run the VM now, so it stays there, and continues when its host has a lease again"},
		{"the quorum has just returned", func(s *scene) {
			s.apply(&logv1.SuspectOp{NodeId: s.id("ant"), Epoch: s.node("ant").Host.Epoch, Suspect: true, AfterOutage: true})
		}, "the leader first waits up to 30 s for this host"},
		{"the Grants are lost", func(s *scene) { s.suspectLapsed("ant") }, "the leader first waits 24 s for its answers to arrive"},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := freezingScene(t)
			test.lose(s)
			if explanation, _ := s.Explain("web", 0); !strings.Contains(explanation.Summary, test.want) {
				t.Error(explanation.Summary)
			}
		})
	}
}
