package shrink

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/vmm/testtier"
)

// trialNeeding returns a Trial in which a transcript fails if it has all the given lines.
func trialNeeding(needed []string) Trial {
	return func(list []sim.Transcript) (int, sim.Result) {
		for i, t := range list {
			text := t.String()
			if !slices.ContainsFunc(needed, func(line string) bool { return !strings.Contains(text, line) }) {
				return i, sim.Result{Failure: &world.Failure{Promise: "p", Phase: "healed", At: time.Hour}}
			}
		}
		return -1, sim.Result{}
	}
}

// The shrinker keeps exactly the necessary lines, wherever they are, with a limited number of
// trials.
func TestShrinkKeepsOnlyNecessarySteps(t *testing.T) {
	testtier.SkipUnlessSlow(t)
	story, _ := sim.Record(func() sim.Config {
		cfg := sim.Swarm(2)
		cfg.Until = 40 * time.Second
		return cfg
	}())
	all := story.Config.Script
	if len(all) < 100 {
		t.Fatalf("only %d lines to shrink", len(all))
	}
	rapid.Check(t, func(t *rapid.T) {
		var needed []string
		for range rapid.IntRange(0, 4).Draw(t, "n") {
			f := all[rapid.IntRange(0, len(all)-1).Draw(t, "line")].Fault
			fields := strings.Fields(fault.String(f))
			needed = append(needed, strings.Join(fields[:min(len(fields), 3)], " "))
		}
		slices.Sort(needed)
		needed = slices.Compact(needed)
		trials := 0
		try := trialNeeding(needed)
		small, r := Reduce(t.Context(), story, sim.Result{
			Failure: &world.Failure{Promise: "p", Phase: "healed", At: time.Hour},
		}, 2, 0, func(list []sim.Transcript) (int, sim.Result) {
			trials += len(list)
			return try(list)
		})
		if i, _ := try([]sim.Transcript{small}); i < 0 || r.Failure == nil {
			t.Fatalf("what was needed is gone: %q\n%s", needed, small)
		}
		if n := len(small.Config.Script); n > len(needed) {
			t.Fatalf("%d lines are left of which %q are needed:\n%s", n, needed, small)
		}
		if trials > 500 {
			t.Errorf("%d trials", trials)
		}
		if _, err := sim.ParseTranscript(small.String()); err != nil {
			t.Fatal(err)
		}
	})
}

func TestShrinkKeepsUntriedSteps(t *testing.T) {
	story := sim.Transcript{Config: sim.Config{Script: []fault.Step{{
		At: time.Second, Fault: fault.Crash{Node: 1, After: time.Second},
	}, {At: time.Second, Fault: fault.Crash{Node: 2, After: time.Second}}}}}
	mix := sim.CalmMix()
	story.Config.Mix = &mix
	small, _ := Reduce(t.Context(), story, sim.Result{Failure: &world.Failure{At: time.Minute}}, 1, 0, func([]sim.Transcript) (int, sim.Result) { return -1, sim.Result{} })
	if fmt.Sprint(small.Config.Script) != fmt.Sprint(story.Config.Script) {
		t.Errorf("something was left out that nobody tried:\n%s", small)
	}
}

func TestSameFailure(t *testing.T) {
	one := &world.Failure{Promise: world.Panicked, Text: "tick of n1: index 5 out of range [3]\nstack"}
	for _, c := range []struct {
		other *world.Failure
		same  bool
	}{
		{&world.Failure{Promise: world.Panicked, Text: "tick of n2: index 7 out of range [7]\nanother stack"}, true},
		{&world.Failure{Promise: world.Panicked, Text: "tick of n2: nil map\nstack"}, false},
		{&world.Failure{Promise: "one leader a term", Text: one.Text}, false},
		{nil, false},
	} {
		if SameFailure(one, c.other) != c.same {
			t.Errorf("%v: not %t", c.other, c.same)
		}
	}
}

// A simplified Update keeps its mark. Without it, the update would change nothing, and fail
// other checks.
func TestSimplifiedUpdateKeepsItsMark(t *testing.T) {
	f, err := fault.Parse("(Call c1 Update vm1 vcpus=2 priority=1 require.a=1 cpu_shares=562)")
	if err != nil {
		t.Fatal(err)
	}
	for {
		list := simplerFaults(f)
		for _, s := range list {
			if len(fault.String(s)) >= len(fault.String(f)) {
				t.Fatalf("%s is not simpler than %s", fault.String(s), fault.String(f))
			}
		}
		if len(list) == 0 {
			break
		}
		f = list[len(list)-1]
	}
	want := "(Call c1 Update vm1 cpu_shares=562)"
	if got := fault.String(f); got != want {
		t.Errorf("the simplest is %s, want %s", got, want)
	}
}

func TestShrinkBuildsNoCandidatesAfterItsTime(t *testing.T) {
	mix := sim.CalmMix()
	story := sim.Transcript{Config: sim.Config{Mix: &mix, Script: slices.Repeat([]fault.Step{{At: 1234567, Fault: fault.Crash{Node: 1, After: time.Minute}}}, 50)}}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	Reduce(ctx, story, sim.Result{Failure: &world.Failure{At: time.Minute}}, 1, 0, func([]sim.Transcript) (int, sim.Result) {
		if ctx.Err() != nil {
			t.Fatal("a trial follows the end of the time")
		}
		cancel()
		return -1, sim.Result{}
	})
}
