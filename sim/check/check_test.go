package check

import (
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
)

// newEnv returns the checkers of a world whose machines are off.
func newEnv(t *testing.T) *env {
	settings, err := record.SettingsWithDefaults(nil)
	if err != nil {
		t.Fatal(err)
	}
	w := world.New(world.Config{Seed: 1, Servers: 3, Settings: settings, Rates: &world.Rates{}})
	t.Cleanup(w.Close)
	return New(w, client.NewPool(w, &client.Workload{}), Options{}).w
}
