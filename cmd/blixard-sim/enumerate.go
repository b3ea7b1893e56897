package main

import (
	"encoding/json"
	"flag"
	"fmt"
	"maps"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/report"
)

// enumerateCommand runs each small story once per crash point, with a crash at that point.
func enumerateCommand(args []string) int {
	f := flag.NewFlagSet("enumerate", flag.ContinueOnError)
	jobs := f.Int("jobs", runtime.NumCPU(), "processes")
	mutant := f.String("mutant", "", "name of a planted bug to activate")
	seed := f.Uint64("seed", 1, "seed of the small delays")
	if f.Parse(args) != nil {
		return 2
	}
	stories := f.Args()
	if len(stories) == 0 {
		stories = slices.Sorted(maps.Keys(sim.SmallStories))
	}
	code := 0
	for _, name := range stories {
		if sim.SmallStories[name] == nil {
			return reportError(fmt.Errorf("there is no story %q: %s are", name, strings.Join(slices.Sorted(maps.Keys(sim.SmallStories)), ", ")))
		}
		start := time.Now()
		points, r := sim.CrashPoints(sim.Config{Seed: *seed, Mutant: *mutant}, sim.SmallStories[name])
		if r.Failure != nil {
			fmt.Printf("%s: without any crash:\n", name)
			report.WriteFailure(r, os.Stdout, gitCommit())
			return 1
		}
		ran := 0
		broken := 0
		p := pool{which: worldSelector{mutant: *mutant}, seeds: uint64(len(points)), jobs: *jobs, flags: []string{fmt.Sprintf("-story=%s/%d", name, *seed)}}
		err := p.forEachResult(func(r sim.Result) bool {
			ran++
			if r.Failure != nil {
				broken++
				fmt.Printf("BROKEN: %s: %s\n  %s\n", r.Failure.Promise, strings.Join(r.Injected, ", "), r.Failure.Text)
			}
			return true
		})
		if err != nil {
			return reportError(err)
		}
		fmt.Printf("%s: %d of %d crash points, %d broken, in %v\n", name, ran, len(points), broken, time.Since(start).Round(time.Second))
		if broken > 0 || ran != len(points) {
			code = 1
		}
	}
	return code
}

// runCrashPoints runs the crash points whose numbers a worker takes from its queue.
func runCrashPoints(story string, w worldSelector, out *json.Encoder) int {
	var seed uint64
	name, n, _ := strings.Cut(story, "/")
	if _, err := fmt.Sscan(n, &seed); err != nil {
		return reportError(err)
	}
	cfg := sim.Config{Seed: seed, Mutant: w.mutant}
	points, _ := sim.CrashPoints(cfg, sim.SmallStories[name])
	for i := range queuedSeeds {
		if err := out.Encode(sim.RunStoryWithCrash(cfg, points[i], sim.SmallStories[name])); err != nil {
			return reportError(err)
		}
	}
	return 0
}
