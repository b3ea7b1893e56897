package sim

import (
	"bytes"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/vmm/testtier"
)

// Hundreds of hosts and a thousand VMs, for a few seconds of faults: the smallest
// of the worlds that -profile=large makes.
func TestLargeClusterConverges(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	c := largeProfile(1)
	c.Servers = 3
	c.Hosts = 200
	c.Spares = 2
	c.scaleUp(1000)
	c.Mix.Safety = 10 * time.Second
	c.Mix.Quorum = 0
	QuickConvergence(&c)
	r := Run(c)
	if f := r.Failure; f != nil {
		t.Fatalf("%s: %s\n%s", f.Promise, f.Text, strings.Join(f.Last, "\n"))
	}
	t.Logf("%v simulated, %d events, faults %v, checks %v", r.Simulated, r.Events, r.Faults, r.Checks)
	if r.Checks["instances"] < 500 || r.Checks["histories"]+r.Checks["witness"] == 0 {
		t.Errorf("that is not large: %v", r.Checks)
	}
}

// A run that is stopped early is the beginning of the whole run.
func TestUntilGivesPrefixOfRun(t *testing.T) {
	var b strings.Builder
	cfg := Swarm(3)
	cfg.Log = &b
	whole := Run(cfg)
	for _, stop := range []Config{{UntilEvent: 500}, {UntilEvent: whole.Events - 100}, {Until: 3 * time.Second}, {Until: whole.Simulated / 2}} {
		var some strings.Builder
		cfg := Swarm(3)
		cfg.Log = &some
		cfg.Until = stop.Until
		cfg.UntilEvent = stop.UntilEvent
		r := Run(cfg)
		if r.Failure != nil {
			t.Fatalf("until %v/%d: %s: %s", stop.Until, stop.UntilEvent, r.Failure.Promise, r.Failure.Text)
		}
		// An event and its immediate consequences are never separated.
		if stop.Until != r.Simulated && (r.Events < stop.UntilEvent || r.Events > stop.UntilEvent+3) {
			t.Errorf("until %v/%d: it ran to %v, %d events", stop.Until, stop.UntilEvent, r.Simulated, r.Events)
		}
		if some.Len() == 0 || !strings.HasPrefix(b.String(), some.String()) {
			t.Errorf("until %v/%d: another run", stop.Until, stop.UntilEvent)
		}
	}
}

// The second run stops at the first difference, and reports it.
func TestSecondRunFindsDivergence(t *testing.T) {
	cfg := calmProfile(5)
	cfg.Until = 5 * time.Second
	if r := RunTwice(cfg); r.Failure != nil {
		t.Fatalf("%s: %s", r.Failure.Promise, r.Failure.Text)
	}
	_, fingerprints := Fingerprints(cfg)
	other := calmProfile(5)
	other.Until = 5 * time.Second
	other.Script = []fault.Step{{At: 3 * time.Second, Fault: fault.DiskSlow{Node: 2, Times: 9, For: time.Second}}}
	_, fingerprintsToo := Fingerprints(other)
	r := runAgainst(other, fingerprints)
	if r.Failure == nil || r.Failure.Promise != repeatable || len(r.Failure.Last) == 0 {
		t.Fatalf("two runs are taken for one: %+v", r.Failure)
	}
	event, text := FindDivergence(fingerprints, fingerprintsToo)
	if r.Events != event+1 || text != r.Failure.Text {
		t.Errorf("beside it, they part at event %d:\n%s\nafterwards at %d:\n%s", r.Events, r.Failure.Text, event, text)
	}
	if event, _ := FindDivergence(fingerprints, fingerprints[:len(fingerprints)-3]); event != uint64(len(fingerprints)-3) {
		t.Errorf("a run that is shorter parts at %d of %d", event, len(fingerprints)-3)
	}
	var b bytes.Buffer
	if err := WriteFingerprints(&b, fingerprints); err != nil {
		t.Fatal(err)
	}
	if back, err := ReadFingerprints(&b); err != nil || !slices.Equal(back, fingerprints) {
		t.Errorf("fingerprints do not come back: %v", err)
	}
}

// README.md has a line for each checker.
func TestPageListsCheckers(t *testing.T) {
	page, err := os.ReadFile("README.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range check.Names {
		if !strings.Contains(string(page), "\n| "+name+" | ") {
			t.Errorf("%s is missing", name)
		}
	}
}
