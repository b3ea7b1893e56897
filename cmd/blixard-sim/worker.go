package main

import (
	"encoding/binary"
	"encoding/json"
	"flag"
	"os"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/marks"
)

// workerCommand is the child process of a pool. A worker runs seeds, and prints one JSON Result per
// line.
func workerCommand(args []string) int {
	flags := flag.NewFlagSet("worker", flag.ContinueOnError)
	which := worldFlags(flags)
	twice := flags.Uint64("twice", 0, "run every Nth seed twice (0: none)")
	steer := flags.Int("steer", 0, "run a variation after every Nth seed (0: none)")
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

	w := &worker{which: *which, twice: *twice, steer: *steer, out: out}
	for seed := range queuedSeeds {
		if *within != 0 && time.Since(start) >= *within {
			break
		}
		if err := w.runSeed(seed); err != nil {
			return reportError(err)
		}
	}
	return exitOK
}

// seedsBeforeSteering is the number of seeds after which a worker can tell a rare mark from a common one.
const seedsBeforeSteering = 100

// A worker runs seeds, and variations of those of its own runs that have reached rare marks.
type worker struct {
	which worldSelector
	twice uint64 // as the flag
	steer int    // as the flag
	out   *json.Encoder

	seeds  int
	corpus marks.Corpus
}

// runSeed runs a seed, and then a variation if one is due.
func (w *worker) runSeed(seed uint64) error {
	simulate := sim.Run
	if runsTwice(seed, w.twice) {
		simulate = sim.RunTwice
	}
	if err := w.run(marks.Run{Seed: seed, Varied: w.which.varied}, simulate); err != nil {
		return err
	}

	w.seeds++
	isDue := w.steer > 0 && w.seeds >= seedsBeforeSteering && w.seeds%w.steer == 0
	if !isDue {
		return nil
	}
	if variation, ok := w.corpus.Next(); ok {
		return w.run(variation, sim.Run)
	}
	return nil
}

func (w *worker) run(run marks.Run, simulate func(sim.Config) sim.Result) error {
	which := w.which
	which.seed = run.Seed
	which.varied = run.Varied
	cfg, err := which.loadConfig(nil)
	if err != nil {
		return err
	}

	result := simulate(cfg)
	if result.Failure == nil { // the variations of a failure would mostly repeat it
		w.corpus.Add(run, result.Marks)
	}
	return w.out.Encode(result)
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
