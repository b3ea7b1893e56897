package vmm

import (
	"testing"

	"github.com/blixard/blixard/vmm/shim"
)

// scripts/torture has found that a rejoin waited for the whole grace period of a suspended guest.
func TestStopperKillsSuspendedGuestAtOnce(t *testing.T) {
	const start = 1000 * milli
	running := Report{Instance: shim.Instance{UID: "1-1", Attempt: 1}, Liveness: Alive, StopGraceMs: 120_000}
	suspended := running
	suspended.Suspension.Since = start

	step := func(t *testing.T, s *Stopper, now int64, o Observed, want Verb) {
		t.Helper()
		if actions := s.Step(now, o); len(actions) != 1 || actions[0].Verb != want {
			t.Fatalf("the actions are %v, want one %v", actions, want)
		}
	}

	t.Run("suspended before the stop", func(t *testing.T) {
		s := NewStopper(start)
		step(t, s, start, Observed{Inventory: true, Reports: []Report{suspended}}, Kill)
		wantEqual(t, s.IsDone(), true)
	})
	t.Run("suspended during the grace period", func(t *testing.T) {
		s := NewStopper(start)
		step(t, s, start, Observed{Inventory: true, Reports: []Report{running}}, Stop)
		wantEqual(t, s.IsDone(), false)

		step(t, s, start+milli, Observed{Reports: []Report{suspended}}, Kill)
		wantEqual(t, s.IsDone(), true)
	})
}
