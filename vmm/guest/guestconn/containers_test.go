package guestconn

import (
	"slices"
	"testing"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/agent"
)

func TestReportsFollowSpecWhateverGuestSends(t *testing.T) {
	got := reportsOf([]string{"omitted", "web", "unstarted"}, []agent.ContainerState{
		{Name: "web", Start: agent.Start{Attempt: 2}, Phase: agent.Running},
		{Name: "invented", Start: agent.Start{Attempt: 1}, Phase: agent.Running},
		{Name: "unstarted", Phase: agent.Exited},
	})

	want := []vmm.ContainerReport{{}, {ContainerStart: vmm.ContainerStart{Attempt: 2}, Ready: true}, {}}
	if !slices.Equal(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestReportsAreDelayedOnlyAfterBurst(t *testing.T) {
	limit := rateLimit{burst: 2}
	now := time.Unix(1, 0)
	for i, want := range []time.Duration{0, 0, reportInterval, reportInterval} {
		if delay := limit.delayAfter(now); delay != want {
			t.Fatalf("report %d is followed by %v, want %v", i, delay, want)
		}
		now = now.Add(want)
	}

	if delay := limit.delayAfter(now.Add(time.Minute)); delay != 0 {
		t.Errorf("a report after a quiet minute is followed by %v", delay)
	}
}
