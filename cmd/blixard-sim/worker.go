package main

import (
	"encoding/binary"
	"encoding/json"
	"flag"
	"os"
	"time"

	"github.com/blixard/blixard/sim"
)

// workerCommand is the child process of a pool. A worker runs seeds, and prints one JSON Result per
// line.
func workerCommand(args []string) int {
	flags := flag.NewFlagSet("worker", flag.ContinueOnError)
	which := worldFlags(flags)
	twice := flags.Uint64("twice", 0, "run every Nth seed twice (0: none)")
	within := flags.Duration("within", 0, "start no seed after this time (0: no limit)")
	story := flags.String("story", "", "NAME/SEED: enumerate the crash points of this story; a seed is the number of one, from 0")
	if flags.Parse(args) != nil {
		return exitError
	}

	start := time.Now()
	out := json.NewEncoder(os.Stdout)
	if *story != "" {
		return runCrashPoints(*story, *which, out)
	}

	for seed := range queuedSeeds {
		if *within != 0 && time.Since(start) >= *within {
			break
		}
		which.seed = seed
		cfg, err := which.loadConfig(nil)
		if err != nil {
			return reportError(err)
		}

		run := sim.Run
		if runsTwice(seed, *twice) {
			run = sim.RunTwice
		}
		if err := out.Encode(run(cfg)); err != nil {
			return exitFailed
		}
	}
	return exitOK
}

// runsTwice reports whether a seed is among those that run twice: every nth, or none for 0.
func runsTwice(seed, nth uint64) bool { return nth > 0 && seed%nth == 0 }

// queuedSeeds yields the seeds that this worker takes from its standard input. Each has 8 bytes, big endian.
func queuedSeeds(yield func(seed uint64) bool) {
	for {
		var seed uint64
		if err := binary.Read(os.Stdin, binary.BigEndian, &seed); err != nil {
			return
		}
		if !yield(seed) {
			return
		}
	}
}
