package world

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/core/record"
)

// newTestWorld returns a world of one server without faults.
func newTestWorld(t testing.TB) *World {
	settings, err := record.SettingsWithDefaults(nil)
	if err != nil {
		t.Fatal(err)
	}
	w := New(Config{Seed: 1, Servers: 1, Settings: settings, Tick: 100 * time.Millisecond, Rates: &Rates{}})
	t.Cleanup(w.Close)
	return w
}

func TestObserversRunInOrderOfSubscription(t *testing.T) {
	w := newTestWorld(t)
	var got []string
	Observe(w, func(e PageDeleting) { got = append(got, "first "+e.Path) })
	Observe(w, func(ClusterLost) { got = append(got, "another type") })
	Observe(w, func(e PageDeleting) { got = append(got, "second "+e.Path) })
	Emit(w, PageDeleting{Path: "a"})
	Emit(w, RestoreBegun{})
	if want := []string{"first a", "second a"}; !slices.Equal(got, want) {
		t.Errorf("the observers got %q, want %q", got, want)
	}
}

func TestOnlyFirstFailureIsKept(t *testing.T) {
	w := newTestWorld(t)
	w.FailRun("a cause", "number %d", 1)
	w.FailRun("a consequence", "number %d", 2)
	if f := w.Failure; f.Promise != "a cause" || !strings.HasPrefix(f.Source, "sim/") || !strings.Contains(f.Source, "world_test.go:") {
		t.Errorf("the failure is %+v", f)
	}
}

func TestArmedFailpointFiresOnce(t *testing.T) {
	w := newTestWorld(t)
	at := w.Machines[0].Place()
	w.Arm(0, Failpoint{Name: "BootSlow", At: at, For: time.Second, Skip: 1})
	for i, want := range []bool{false, true, false} {
		if d, fires := w.DrawFailpoint("BootSlow", at, 0, 0, 0); fires != want || (fires && d != time.Second) {
			t.Errorf("operation %d: fires %t for %v, want %t", i, fires, d, want)
		}
	}
}
