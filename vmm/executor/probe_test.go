package executor

import (
	"testing"
	"time"
)

// A probe is inconclusive if the host paused the guest at any time during it.
func TestWasPausedSince(t *testing.T) {
	v := &vm{uid: "a"}
	h := &Host{vms: map[string]*vm{"a": v}}
	start := time.Now()
	look := func(what string, uid string, since time.Time, want bool) {
		t.Helper()
		if got := h.wasPausedSince(uid, since); got != want {
			t.Errorf("%s: stood still %t, want %t", what, got, want)
		}
	}
	look("never", "a", start, false)
	look("another VM", "b", start, false)
	v.savePause.setPaused(true)
	look("now", "a", time.Now(), true)
	v.savePause.setPaused(false)
	look("meanwhile", "a", start, true)
	look("before", "a", time.Now(), false)
}

func TestPulseReportsNoLongStall(t *testing.T) {
	t.Parallel()
	p := newStallMeter()
	time.Sleep(50 * time.Millisecond)
	if stall := p.stopAndMeasure(); stall > 20*time.Second {
		t.Errorf("it stood still for %s", stall)
	}
}
