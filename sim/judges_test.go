package sim

import (
	"testing"

	"github.com/blixard/blixard/core/cluster"
)

// newEnv returns the checkers of a world whose machines are off.
func newEnv(t *testing.T) *env {
	settings, err := cluster.CompleteSettings(nil)
	if err != nil {
		t.Fatal(err)
	}
	w := NewWorld(WorldConfig{Seed: 1, Servers: 3, Settings: settings, Rates: &Rates{}})
	t.Cleanup(w.Close)
	return NewCheckers(w, NewPool(w, &Workload{}), 0).w
}
