package client

import (
	"testing"
	"time"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/sim/world"
)

// newTestPool returns the clients of a world with one server, which is off.
func newTestPool(t *testing.T, mix *Workload) *Pool {
	settings, err := record.SettingsWithDefaults(nil)
	if err != nil {
		t.Fatal(err)
	}
	w := world.New(world.Config{Seed: 1, Servers: 1, Settings: settings, Tick: 100 * time.Millisecond, Rates: &world.Rates{}})
	t.Cleanup(w.Close)
	return NewPool(w, mix)
}

func TestOperationIsRetriedUntilServerResponds(t *testing.T) {
	p := newTestPool(t, &Workload{})
	m := p.w.Machines[0]
	m.PowerOn()
	if err := p.w.Bootstrap(); err != nil {
		t.Fatal(err)
	}
	m.StopDaemon(true)
	m.RestartDaemon(int64(5 * time.Second))
	op := p.Do(&Operation{Verb: Create, Name: "a", Spec: PlainVM()})
	if op.Unknown || op.VM.GetName() != "a" || op.Return < int64(5*time.Second) {
		t.Errorf("%v, at %v", op, time.Duration(op.Return))
	}
	if len(p.History) != 1 {
		t.Errorf("the history has %d operations, want 1", len(p.History))
	}
}

func TestOperationWithoutServerHasUnknownOutcome(t *testing.T) {
	p := newTestPool(t, &Workload{})
	p.w.Machines[0].IsMember = true
	if op := p.Do(&Operation{Verb: Get, Name: "a"}); !op.Unknown || op.Return != 0 {
		t.Errorf("%v, at %v", op, time.Duration(op.Return))
	}
}
