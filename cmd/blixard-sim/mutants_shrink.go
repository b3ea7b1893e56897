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
	// shrinkTime is the CPU time per core for shrinking one failure.
	shrinkTime = time.Minute
)

// shrinkMutants shrinks the failure that reveals each planted bug, and fails unless 80% become
// small. A hand-written story is counted as it is.
func shrinkMutants(list []mutants.Mutant, jobs int, seeds batch) int {
	start := time.Now()
	small := 0
	fmt.Printf("%-22s %-38s %7s %6s %6s %6s %9s %7s\n", "MUTANT", "CAUGHT BY", "FROM", "FAULTS", "LINES", "TRIES", "CORE TIME", "WALL")
	for _, m := range list {
		f := searchInChild(m.Name, seeds)
		if !f.OK {
			fmt.Printf("%-22s MISSED %s\n", m.Name, f.By)
			continue
		}
		if m.Story != nil {
			n := 0
			for _, line := range m.RunStory(true).Injected {
				if t, err := sim.ParseTranscript(line); err == nil {
					n += t.Faults()
				}
			}
			if n <= smallFaults {
				small++
			}
			fmt.Printf("%-22s %-38s %7s %6d\n", m.Name, f.By, "a story", n)
			continue
		}
		t, failed, err := recordWorld(&worldSelector{seed: f.Seed, mutant: m.Name}, nil)
		if err != nil || failed.Failure == nil {
			fmt.Printf("%-22s %-38s seed %d is not repeated when it is recorded: %v\n", m.Name, f.By, f.Seed, err)
			continue
		}
		s := &shrinking{jobs: jobs, quiet: true, timeout: 20 * time.Second, cpuLimit: shrinkTime * time.Duration(jobs)}
		t, _ = s.shrinkFailure(t, failed, 5*shrinkTime)
		if t.Faults() <= smallFaults {
			small++
		}
		fmt.Printf("%-22s %-38s %7d %6d %6d %6d %8.0fs %6.0fs\n",
			m.Name, failed.Failure.Promise, s.initialFaults, t.Faults(), len(t.Config.Script), s.tried, s.cpuUsed.Seconds(), time.Since(s.start).Seconds())
	}
	fmt.Printf("%d of %d have at most %d faults; %.0f s\n", small, len(list), smallFaults, time.Since(start).Seconds())
	if small*10 < len(list)*8 {
		return 1
	}
	return 0
}
