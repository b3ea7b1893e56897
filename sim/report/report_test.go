package report

import (
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/world"
)

func TestReportSufficesToRepeatFailure(t *testing.T) {
	r := sim.Result{Seed: 7, Profile: "base:Drop", Hash: 0xabc, Injected: []string{"1s (Drop n1>n2)"}, Failure: &world.Failure{
		Promise: "never two instances", Text: "VM 1-2 has 2", At: 3 * time.Second, Event: 99, Last: []string{"2s n1 issues"},
		NodeIDs: []string{"n1 is node 1, 9"},
	}}
	var b strings.Builder
	WriteFailure(r, &b, "c0ffee")
	for _, want := range []string{
		"BROKEN: never two instances", "VM 1-2 has 2", "1s (Drop n1>n2)", "2s n1 issues", "seed 7", "commit c0ffee", "event 99", "at 3s",
		"all 1 faults", "n1 is node 1, 9", "go test ./sim -seed=7 -profile=base:Drop\n",
		"blixard-sim run -seed=7 -profile=base:Drop -events\n", "simulation.md#after-a-failure",
	} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("the report does not say %q:\n%s", want, b.String())
		}
	}
}

func TestFollowFlagMatchesOnlyTheNames(t *testing.T) {
	got := followFlag([]string{"vm1.data", "vm1", "vm1"})
	if want := ` -follow '^(vm1|vm1\.data)$'`; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestFaultsIncludeEachDisaster(t *testing.T) {
	r := sim.Result{Disasters: []sim.DisasterStep{
		{At: time.Second, Text: "lost", FaultsBefore: 1},
		{At: 2 * time.Second, Text: "restored", FaultsBefore: 1},
		{At: 4 * time.Second, Text: "lost again", FaultsBefore: 2 * maxShownFaults},
	}}
	for range 2 * maxShownFaults {
		r.Injected = append(r.Injected, "3s (Drop)")
	}

	var out strings.Builder
	writeFaults(r, &out)
	expectParts(t, out.String(), map[string]bool{
		":\n  1s lost\n  2s restored\n  3s (Drop)": true,
		"(Drop)\n  4s lost again\n\n":              true,
	})
}
