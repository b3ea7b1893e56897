package main

import (
	"bytes"
	"cmp"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/report"
	"github.com/blixard/blixard/sim/world"
)

// The two processes of a double run have different runtime settings, which must not affect the result.
var (
	firstEnv  = []string{"GOMAXPROCS=1"}
	secondEnv = []string{"GOMAXPROCS=3", "GOGC=30"}
)

// maxFailures ends a double run.
const maxFailures = 20

// doubleCommand runs each seed in two processes, optionally of different builds, and compares the
// trace hashes. A failed check is reported as in a soak.
func doubleCommand(args []string) int {
	flags := flag.NewFlagSet("double", flag.ContinueOnError)
	seeds := flags.Uint64("seeds", 100, "number of seeds")
	which := worldFlags(flags)
	flags.Uint64Var(&which.seed, "first", 1, "first seed")
	program := flags.String("against", "", "program of the second process: another build of blixard-sim")
	quiet := flags.Bool("q", false, "do not show the progress")
	reportFile := flags.String("report", "", "write a report to this file")
	if flags.Parse(args) != nil {
		return exitError
	}

	run := &doubleRun{
		which:   *which,
		seeds:   *seeds,
		program: *program,
		quiet:   *quiet,
		start:   time.Now(),
		shown:   time.Now(),
		waiting: map[uint64]sim.Result{},
		totals:  newTotal(),
	}
	poolErr := run.runBoth()
	if *reportFile != "" {
		if err := writeReport(*reportFile, &run.totals, time.Since(run.start)); err != nil {
			return reportError(err)
		}
		fmt.Println("report:", *reportFile)
	}
	return run.printVerdict(poolErr)
}

// doubleRun compares the results of two processes that run the same seeds.
type doubleRun struct {
	which   worldSelector
	seeds   uint64
	program string // of the second process; empty: this one
	quiet   bool

	start    time.Time
	shown    time.Time             // when the progress was last printed
	waiting  map[uint64]sim.Result // by seed: the results that only one process has delivered
	totals   soakTotals            // of the seeds that both have run
	diverged *sim.Result           // of the first seed with two different runs
}

// runBoth runs the two processes to their end, or stops them when the verdict is clear. It returns the first error of a process.
func (d *doubleRun) runBoth() error {
	pools := []pool{
		{which: d.which, seeds: d.seeds, jobs: 1, env: firstEnv},
		{which: d.which, seeds: d.seeds, jobs: 1, env: secondEnv, program: d.program},
	}
	results := make(chan sim.Result)
	ends := make(chan error, len(pools))
	stop := make(chan struct{})
	forward := func(result sim.Result) bool {
		select {
		case results <- result:
			return true
		case <-stop:
			return false
		}
	}
	for _, p := range pools {
		go func() { ends <- p.forEachResult(forward) }()
	}

	var firstErr error
	stopped := false
	for running := len(pools); running > 0; {
		select {
		case err := <-ends:
			running--
			if firstErr == nil {
				firstErr = err
			}
		case result := <-results:
			d.addResult(result)
			if !stopped && d.hasSeenEnough() {
				stopped = true
				close(stop)
			}
		}
	}
	return firstErr
}

func (d *doubleRun) hasSeenEnough() bool {
	return d.diverged != nil || len(d.totals.failed) >= maxFailures
}

// addResult keeps the first result of a seed, and compares the second one with it.
func (d *doubleRun) addResult(result sim.Result) {
	other, hasOther := d.waiting[result.Seed]
	if !hasOther {
		d.waiting[result.Seed] = result
		return
	}
	delete(d.waiting, result.Seed)

	totals := &d.totals
	totals.addResult(result)
	totals.twice++
	if result.Failure != nil {
		fmt.Printf("BROKEN: seed %d, profile %s: %s\n", result.Seed, result.Profile, result.Failure.Promise)
	}

	sameOutcome := (other.Failure == nil) == (result.Failure == nil)
	isSameRun := other.Hash == result.Hash && sameOutcome
	if !isSameRun && d.diverged == nil {
		d.diverged = &result
	}

	if !d.quiet && time.Since(d.shown) > progressInterval {
		d.shown = time.Now()
		fmt.Printf("%d of %d double runs, %v simulated twice, in %v, %d failures\n",
			totals.runs, d.seeds, totals.simulated.Round(time.Second), secondsSince(d.start), len(totals.failed))
	}
}

// lacksSeeds reports whether one of the programs has left out seeds, although the run was not stopped.
func (d *doubleRun) lacksSeeds() bool {
	return uint64(d.totals.runs) != d.seeds && !d.hasSeenEnough()
}

// printVerdict prints how the run has ended, and returns the exit code. poolErr is the result of runBoth.
func (d *doubleRun) printVerdict(poolErr error) int {
	totals := &d.totals
	switch {
	case d.diverged != nil:
		seed := d.diverged.Seed
		fmt.Printf("BROKEN: seed %d has two different runs\n\n%s\n", seed, findDivergence(d.which, seed, d.program))
		return exitFailed
	case poolErr != nil:
		return reportError(poolErr)
	case d.lacksSeeds():
		return reportError(fmt.Errorf("the two programs have both run only %d of the seeds: use a newer build for -against", totals.runs))
	}

	fmt.Printf("%d double runs, %v simulated twice, in %v: always the same hash; %d failures\n",
		totals.runs, totals.simulated.Round(time.Second), secondsSince(d.start), len(totals.failed))
	if len(totals.failed) > 0 {
		report.WriteFailure(totals.failed[0], os.Stdout, gitCommit())
		return exitFailed
	}
	return exitOK
}

// side is one of the two processes of a double run.
type side struct {
	program string
	env     []string
}

// output runs a command of the side's program in a world, and returns what it prints.
func (s side) output(which worldSelector, args ...string) []byte {
	cmd := exec.Command(s.program, append(args, which.toFlags()...)...)
	cmd.Env = append(os.Environ(), s.env...)
	out, _ := cmd.Output() // a failed run exits with 1
	return out
}

// findDivergence runs a seed on both sides again, and describes the first event that differs.
func findDivergence(which worldSelector, seed uint64, program string) string {
	self, err := os.Executable()
	if err != nil {
		return err.Error()
	}
	which.seed = seed
	sides := [2]side{{self, firstEnv}, {cmp.Or(program, self), secondEnv}}

	var fingerprints [2][]world.Fingerprint
	for i, s := range sides {
		printed := s.output(which, "fingerprints")
		fingerprints[i], err = sim.ReadFingerprints(bytes.NewReader(printed))
		if err != nil {
			return err.Error()
		}
	}
	event, text := sim.FindDivergence(fingerprints[0], fingerprints[1])
	if event == 0 {
		return "run again, it is one run: what makes the difference is chance; sim.Twice may meet it"
	}

	// Show the last log lines of both runs, up to that event.
	const shownLines = 12
	which.until = fmt.Sprint(event + 1)
	for i, s := range sides {
		log := s.output(which, "run", "-events")
		text += fmt.Sprintf("\n\nrun %d, in words:\n%s", i+1, lastLines(log, shownLines))
	}
	return text
}

func lastLines(text []byte, count int) []byte {
	newline := []byte("\n")
	lines := bytes.Split(bytes.TrimSpace(text), newline)
	first := max(0, len(lines)-count)
	return bytes.Join(lines[first:], newline)
}

// fingerprintsCommand prints the sim.Fingerprints of a run, for findDivergence to compare.
func fingerprintsCommand(args []string) int {
	flags := flag.NewFlagSet("fingerprints", flag.ContinueOnError)
	which := worldFlags(flags)
	if flags.Parse(args) != nil {
		return exitError
	}
	cfg, err := which.loadConfig(flags.Args())
	if err != nil {
		return reportError(err)
	}

	_, list := sim.Fingerprints(cfg)
	if err := sim.WriteFingerprints(os.Stdout, list); err != nil {
		return reportError(fmt.Errorf("print the fingerprints: %w", err))
	}
	return exitOK
}
