package report

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
)

func TestHistoryHasOnlyTheRecordsAndFaultsOfItsFailure(t *testing.T) {
	var out strings.Builder
	result := sim.RunStory(sim.Config{}, func(s *sim.Story) {
		h := newHistory(s.Simulation)
		s.MustDo(client.Create, "vm1", sim.WaitVM())
		s.MustDo(client.Create, "vm10", sim.WaitVM())
		uid, host := s.AwaitRunning("vm1")
		s.Inject(fault.Pause{Node: host.Number(), For: time.Second})
		s.Inject(fault.WallJump{Node: s.Another(host).Number(), By: time.Second})
		s.MustDo(client.Delete, "vm1", nil)

		s.Wait(time.Minute) // far more events than a failure keeps
		h.write("VM "+uid+"@1.7#2 is wrong on "+host.Name, &out)
	})
	if result.Failure != nil {
		t.Fatal(result.Failure.Text)
	}

	for part, want := range map[string]bool{"vm1: deleted": true, "FAULT (Pause": true, "vm10": false, "WallJump": false} {
		if got := strings.Contains(out.String(), part); got != want {
			t.Errorf("the history contains %q: %t, want %t\n%s", part, got, want, &out)
		}
	}
}
