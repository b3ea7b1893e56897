package main

import (
	"testing"

	"github.com/blixard/blixard/sim"
)

func TestDoubleRunThatStopsAtItsFailuresLacksNoSeeds(t *testing.T) {
	run := &doubleRun{seeds: 100, totals: soakTotals{runs: maxFailures}}
	if !run.lacksSeeds() {
		t.Error("a run that has ended early without failures must lack seeds")
	}

	run.totals.failed = make([]sim.Result, maxFailures)
	if run.lacksSeeds() {
		t.Error("a run that was stopped at its failures must report those")
	}
}
