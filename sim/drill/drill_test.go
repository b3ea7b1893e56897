package drill_test

import (
	"runtime/debug"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/sim"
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
