package sim

import (
	"testing"
	"time"

	"github.com/blixard/blixard/core/cluster"
)

// newTestPool returns the clients of a world with one server, which is off.
func newTestPool(t *testing.T, mix *Workload) *Pool {
	settings, err := cluster.CompleteSettings(nil)
	if err != nil {
		t.Fatal(err)
	}
	w := NewWorld(WorldConfig{Seed: 1, Servers: 1, Settings: settings, Tick: 100 * time.Millisecond, Rates: &Rates{}})
	t.Cleanup(w.Close)
	return NewPool(w, mix)
}

func TestOperationIsRetriedUntilServerResponds(t *testing.T) {
	p := newTestPool(t, &Workload{})
	m := p.w.machines[0]
	m.powerOn()
	if err := p.w.Bootstrap(); err != nil {
		t.Fatal(err)
	}
	m.stopDaemon(true)
	m.restartDaemon(int64(5 * time.Second))
	op := p.Do(&Operation{Verb: Create, Name: "a", Spec: plainVM()})
	if op.Unknown || op.VM.GetName() != "a" || op.Return < int64(5*time.Second) {
		t.Errorf("%v, at %v", op, time.Duration(op.Return))
	}
	if len(p.history) != 1 {
		t.Errorf("the history has %d operations, want 1", len(p.history))
	}
}

func TestOperationWithoutServerHasUnknownOutcome(t *testing.T) {
	p := newTestPool(t, &Workload{})
	p.w.machines[0].member = true
	if op := p.Do(&Operation{Verb: Get, Name: "a"}); !op.Unknown || op.Return != 0 {
		t.Errorf("%v, at %v", op, time.Duration(op.Return))
	}
}
