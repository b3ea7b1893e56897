package sim_test

import (
	"reflect"
	"testing"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/sim"
)

// A limit that no seed lowers is never reached, so the code for it is never simulated.
func TestEachLimitIsLoweredBySomeSeed(t *testing.T) {
	lowered := map[string]bool{}
	for seed := range uint64(100) {
		config := sim.Swarm(seed)
		sim.SmallLimits(&config)

		limits := reflect.ValueOf(config.Mix.Limits)
		for _, field := range reflect.VisibleFields(limits.Type()) {
			if !limits.FieldByIndex(field.Index).IsZero() {
				lowered[field.Name] = true
			}
		}
	}

	for _, field := range reflect.VisibleFields(reflect.TypeFor[record.Limits]()) {
		if !lowered[field.Name] {
			t.Errorf("no seed lowers the limit %s: add it to SmallLimits", field.Name)
		}
	}
}
