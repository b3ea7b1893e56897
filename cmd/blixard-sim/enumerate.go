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
	flags := flag.NewFlagSet("enumerate", flag.ContinueOnError)
	jobs := flags.Int("jobs", runtime.NumCPU(), "processes")
	mutant := flags.String("mutant", "", "name of a planted bug to activate")
	seed := flags.Uint64("seed", 1, "seed of the small delays")
	if flags.Parse(args) != nil {
		return exitError
	}

	known := slices.Sorted(maps.Keys(sim.SmallStories))
	stories := flags.Args()
	if len(stories) == 0 {
		stories = known
	}

	code := exitOK
	for _, name := range stories {
		story := sim.SmallStories[name]
		if story == nil {
			return reportError(fmt.Errorf("there is no story %q: %s are", name, strings.Join(known, ", ")))
		}

		start := time.Now()
		points, undisturbed := sim.CrashPoints(sim.Config{Seed: *seed, Mutant: *mutant}, story)
		if undisturbed.Failure != nil {
			fmt.Printf("%s: without any crash:\n", name)
			report.WriteFailure(undisturbed, os.Stdout, gitCommit())
			return exitFailed
		}

		ran, broken, err := countCrashes(pool{
			which: worldSelector{mutant: *mutant},
			seeds: uint64(len(points)),
			jobs:  *jobs,
			flags: []string{fmt.Sprintf("-story=%s/%d", name, *seed)},
		})
		if err != nil {
			return reportError(err)
		}
		fmt.Printf("%s: %d of %d crash points, %d broken, in %v\n", name, ran, len(points), broken, secondsSince(start))
		if broken > 0 || ran != len(points) {
			code = exitFailed
		}
	}
	return code
}

// countCrashes runs the crash points of a pool, and prints each failure.
func countCrashes(workers pool) (ran, broken int, err error) {
	err = workers.forEachResult(func(result sim.Result) bool {
		ran++
		if failure := result.Failure; failure != nil {
			broken++
			fmt.Printf("BROKEN: %s: %s\n  %s\n", failure.Promise, strings.Join(result.Injected, ", "), failure.Text)
		}
		return true
	})
	return ran, broken, err
}

// runCrashPoints runs the crash points whose numbers a worker takes from its queue. story is NAME/SEED.
func runCrashPoints(story string, w worldSelector, out *json.Encoder) int {
	name, seedText, _ := strings.Cut(story, "/")
	var seed uint64
	if _, err := fmt.Sscan(seedText, &seed); err != nil {
		return reportError(fmt.Errorf("read the seed %q of -story: %w", seedText, err))
	}

	cfg := sim.Config{Seed: seed, Mutant: w.mutant}
	points, _ := sim.CrashPoints(cfg, sim.SmallStories[name])
	for i := range queuedSeeds {
		result := sim.RunStoryWithCrash(cfg, points[i], sim.SmallStories[name])
		if err := out.Encode(result); err != nil {
			return reportError(fmt.Errorf("print the result: %w", err))
		}
	}
	return exitOK
}
