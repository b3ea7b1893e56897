package drill_test

import (
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/drill"
)

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // a world is small, and makes much garbage
	m.Run()
}

func TestEachDrillPassesInCalmWorld(t *testing.T) {
	for _, name := range drill.Names() {
		t.Run(name, func(t *testing.T) {
			cfg, err := sim.Profile("calm", 1)
			if err != nil {
				t.Fatal(err)
			}
			cfg.Mix.Safety = 20 * time.Second
			cfg.Mix.Drill = name
			r := sim.Run(cfg)
			if f := r.Failure; f != nil {
				t.Fatalf("%s: %s", f.Promise, f.Text)
			}
			if counter := "Drill" + strings.ToUpper(name[:1]) + name[1:]; r.Faults[counter] != 1 {
				t.Errorf("the drill has not run: %v", r.Faults)
			}
		})
	}
}

func TestOmittedAssignmentIsCorrectedAndReported(t *testing.T) {
	r := sim.RunStory(sim.Config{}, func(s *sim.Story) {
		for _, name := range []string{"a", "b", "c"} { // so that one is not on the leader's host
			s.MustDo(client.Create, name, sim.WaitVM())
			s.AwaitRunning(name)
		}
		s.Faults.Heal()
		drill.Run(drill.Correction, s.World, s.Clients, s.Faults, s.Checkers)
	})
	if f := r.Failure; f != nil {
		t.Fatalf("%s: %s", f.Promise, f.Text)
	}
	if r.Faults["HostCorrected"] != 1 {
		t.Errorf("no host was corrected: %v", r.Faults)
	}
}
