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
	}}
	var b strings.Builder
	WriteFailure(r, &b, "c0ffee")
	for _, want := range []string{
		"BROKEN: never two instances", "VM 1-2 has 2", "1s (Drop n1>n2)", "2s n1 issues", "seed 7", "commit c0ffee", "event 99", "at 3s",
		"all 1 faults", "go test ./sim -run TestSeeds -seed=7 -profile=base:Drop -v",
	} {
		if !strings.Contains(b.String(), want) {
			t.Errorf("the report does not say %q:\n%s", want, b.String())
		}
	}
}
