package main

import (
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/marks"
)

// A soak reports faults and checkers that were never active. With enough seeds, it also reports
// those active in less than 1% of them.
func TestSoakReportsCoverageGaps(t *testing.T) {
	full := sim.Result{Faults: map[string]int{}, Checks: map[string]int{}}
	for _, name := range fault.Required() {
		full.Faults[name] = 3
	}
	for _, name := range check.Names {
		full.Checks[name] = 3
	}
	full.Used = client.UsedFields{}
	command := (&logv1.Command{}).ProtoReflect().Descriptor()
	for unused := full.Used.Missing(command); len(unused) > 0; unused = full.Used.Missing(command) {
		for _, name := range unused {
			full.Used[name] = true
		}
	}
	without := func(fault, checker string) sim.Result {
		r := sim.Result{Faults: map[string]int{}, Checks: map[string]int{}, Used: full.Used}
		for name, n := range full.Faults {
			if name != fault {
				r.Faults[name] = n
			}
		}
		for name, n := range full.Checks {
			if name != checker {
				r.Checks[name] = n
			}
		}
		r.Checks[checker] = 0 // present, with a count of 0
		return r
	}
	soak := func(runs, complete int) (missing []string) {
		t := newTotal()
		for i := range runs {
			if i < complete {
				t.addResult(full)
			} else {
				t.addResult(without("Echo", "policy"))
			}
		}
		return t.coverageGaps()
	}
	for _, c := range []struct{ runs, complete, missing int }{
		{100, 100, 0}, {100, 0, 2}, {100, 1, 0}, {enoughSeeds, 4, 2}, {enoughSeeds, 5, 0}, {enoughSeeds, 0, 2},
	} {
		missing := soak(c.runs, c.complete)
		named := func(name string) bool {
			return slices.ContainsFunc(missing, func(s string) bool { return strings.Contains(s, name) })
		}
		if len(missing) != c.missing || (c.missing > 0 && !(named("Echo") && named("policy"))) {
			t.Errorf("%d of %d seeds are complete: %q is missing, want %d", c.complete, c.runs, missing, c.missing)
		}
	}

	migrating := newTotal()
	migrating.profile = "migrating"
	for _, name := range check.MigrationProbes {
		full.Faults[name] = 1
	}
	migrating.addResult(without(check.MigrationProbes[0], "volumes"))
	if missing := migrating.coverageGaps(); len(missing) != 2 {
		t.Errorf("a soak of migrations lacks %q, want a probe and a checker", missing)
	}
	migrating.addResult(full)
	if missing := migrating.coverageGaps(); len(missing) != 0 {
		t.Errorf("a soak of moves lacks %q", missing)
	}
}

func TestFocusedSeedsDoNotMakeFaultRare(t *testing.T) {
	for _, c := range []struct {
		name             string
		general, focused int // the seeds with the fault, of 500 each
		wantGap          bool
	}{
		{name: "1% of the general seeds", general: 5},
		{name: "1% of all seeds", focused: 10},
		{name: "less than 1% of both", general: 4, focused: 5, wantGap: true},
		{name: "no seed", wantGap: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			totals := newTotal()
			for profile, withFault := range map[string]int{"swarm": c.general, "copies": c.focused} {
				for i := range 500 {
					result := sim.Result{Profile: profile}
					if i < withFault {
						result.Faults = map[string]int{"Echo": 1}
					}
					totals.addResult(result)
				}
			}

			hasGap := slices.ContainsFunc(totals.coverageGaps(), func(gap string) bool { return strings.HasPrefix(gap, "the fault Echo ") })
			if hasGap != c.wantGap {
				t.Errorf("the fault is reported as too rare: %t, want %t", hasGap, c.wantGap)
			}
		})
	}
}

func TestLongSoakFailsForColdMark(t *testing.T) {
	name := marks.All()[0]
	reached := map[string]time.Duration{name: time.Minute}

	for _, c := range []struct {
		name    string
		seeds   int
		last    sim.Result
		stories int
		wantGap bool
	}{
		{name: "nothing reaches it", seeds: seedsForMarks, wantGap: true},
		{name: "the soak is short", seeds: enoughSeeds},
		{name: "a seed reaches it", seeds: seedsForMarks, last: sim.Result{Marks: reached}},
		{name: "a variation reaches it", seeds: seedsForMarks, last: sim.Result{Marks: reached, Varied: []time.Duration{time.Second}}},
		{name: "a story reaches it", seeds: seedsForMarks, stories: 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			totals := newTotal()
			for range c.seeds {
				totals.addResult(sim.Result{})
			}
			totals.addResult(c.last)
			totals.marks.stories[name] = c.stories

			hasGap := slices.ContainsFunc(totals.coverageGaps(), func(gap string) bool { return strings.HasSuffix(gap, strconv.Quote(name)) })
			if hasGap != c.wantGap {
				t.Errorf("the mark is reported as cold: %t, want %t", hasGap, c.wantGap)
			}
		})
	}
}

func TestSoakFailsForOperationThatIsNeverAccepted(t *testing.T) {
	totals := newTotal()
	for range 20 {
		totals.addResult(sim.Result{Faults: map[string]int{"RefusedWithoutRule:pause": 1, "Accepted:power": 1}})
	}
	if code := printCoverage(&totals); code != exitFailed {
		t.Errorf("without an accepted pause, the exit code is %d, want %d", code, exitFailed)
	}

	totals.addResult(sim.Result{Faults: map[string]int{"Accepted:pause": 1}})
	if code := printCoverage(&totals); code != exitOK {
		t.Errorf("with an accepted pause, the exit code is %d, want %d", code, exitOK)
	}
}
