package main

import (
	"fmt"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/mutants"
)

const (
	// smallFaults is the most faults that a failure may have to count as easy to understand.
	smallFaults = 5
	// smallPercent is the share of the planted bugs whose failures must become that small.
	smallPercent = 80
	// shrinkTime is the CPU time per core for shrinking one failure.
	shrinkTime = time.Minute
)

// shrinkMutants shrinks the failure that reveals each planted bug, and fails unless 80% become
// small. A hand-written story is counted as it is.
func shrinkMutants(list []mutants.Mutant, jobs int, seeds batch) int {
	start := time.Now()
	fmt.Printf("%-22s %-38s %7s %6s %6s %6s %9s %7s\n", "MUTANT", "CAUGHT BY", "FROM", "FAULTS", "LINES", "TRIES", "CORE TIME", "WALL")

	small := 0
	for _, m := range list {
		if faults, found := shrinkMutant(m, jobs, seeds); found && faults <= smallFaults {
			small++
		}
	}

	fmt.Printf("%d of %d have at most %d faults; %.0f s\n", small, len(list), smallFaults, time.Since(start).Seconds())
	if 100*small < smallPercent*len(list) {
		return exitFailed
	}
	return exitOK
}

// shrinkMutant prints the row of one bug, and returns the number of faults in its smallest failure.
func shrinkMutant(m mutants.Mutant, jobs int, seeds batch) (faults int, found bool) {
	find := searchInChild(m.Name, seeds)
	if !find.OK {
		fmt.Printf("%-22s MISSED %s\n", m.Name, find.By)
		return 0, false
	}
	if m.Story != nil {
		faults = countStoryFaults(m)
		fmt.Printf("%-22s %-38s %7s %6d\n", m.Name, find.By, "a story", faults)
		return faults, true
	}

	transcript, failed, err := recordWorld(&worldSelector{seed: find.Seed, mutant: m.Name}, nil)
	if err != nil || failed.Failure == nil {
		fmt.Printf("%-22s %-38s seed %d is not repeated when it is recorded: %v\n", m.Name, find.By, find.Seed, err)
		return 0, false
	}

	shrinker := &shrinking{jobs: jobs, quiet: true, cpuLimit: shrinkTime * time.Duration(jobs)}
	shrunk, _ := shrinker.shrinkFailure(transcript, failed, 5*shrinkTime)
	fmt.Printf("%-22s %-38s %7d %6d %6d %6d %8.0fs %6.0fs\n",
		m.Name, failed.Failure.Promise, shrinker.initialFaults, shrunk.Faults(), len(shrunk.Config.Script),
		shrinker.tried, shrinker.cpuUsed.Seconds(), time.Since(shrinker.start).Seconds())
	return shrunk.Faults(), true
}

// countStoryFaults returns the number of faults that the story of a bug injects until it fails.
func countStoryFaults(m mutants.Mutant) (faults int) {
	const planted = true
	for _, line := range m.RunStory(planted).Injected {
		if transcript, err := sim.ParseTranscript(line); err == nil {
			faults += transcript.Faults()
		}
	}
	return faults
}
