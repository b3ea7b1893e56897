package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/report"
	"github.com/blixard/blixard/sim/world"
)

// secondEnv gives the second process of a double run other runtime settings, which must not affect
// the result.
var secondEnv = []string{"GOMAXPROCS=3", "GOGC=30"}

// doubleCommand runs each seed in two processes, optionally of different builds, and compares the
// trace hashes. A failed check is reported as in a soak.
func doubleCommand(args []string) int {
	f := flag.NewFlagSet("double", flag.ContinueOnError)
	seeds := f.Uint64("seeds", 100, "number of seeds")
	which := worldFlags(f)
	f.Uint64Var(&which.seed, "first", 1, "first seed")
	program := f.String("against", "", "program of the second process: another build of blixard-sim")
	quiet := f.Bool("q", false, "do not show the progress")
	reportFile := f.String("report", "", "write a report to this file")
	if f.Parse(args) != nil {
		return 2
	}
	start := time.Now()
	shown := time.Now()
	results := make(chan sim.Result)
	ends := make(chan error, 2)
	stop := make(chan struct{})
	for _, p := range []pool{
		{which: *which, seeds: *seeds, jobs: 1, env: []string{"GOMAXPROCS=1"}},
		{which: *which, seeds: *seeds, jobs: 1, env: secondEnv, program: *program},
	} {
		go func() {
			ends <- p.forEachResult(func(r sim.Result) bool {
				select {
				case results <- r:
					return true
				case <-stop:
					return false
				}
			})
		}()
	}
	waiting := map[uint64]sim.Result{}
	t := newTotal()
	var parted *sim.Result
	var failed error
	stopped := false
	for open := 2; open > 0; {
		select {
		case err := <-ends:
			open--
			if failed == nil {
				failed = err
			}
		case r := <-results:
			was, both := waiting[r.Seed]
			if !both {
				waiting[r.Seed] = r
				continue
			}
			delete(waiting, r.Seed)
			t.addResult(r)
			t.twice++
			if r.Failure != nil {
				fmt.Printf("BROKEN: seed %d, profile %s: %s\n", r.Seed, r.Profile, r.Failure.Promise)
			}
			if (was.Hash != r.Hash || (was.Failure == nil) != (r.Failure == nil)) && parted == nil {
				parted = &r
			}
			if !stopped && (parted != nil || len(t.failed) >= maxFailures) {
				stopped = true
				close(stop)
			}
			if !*quiet && time.Since(shown) > 10*time.Second {
				shown = time.Now()
				fmt.Printf("%d of %d double runs, %v simulated twice, in %v, %d failures\n",
					t.runs, *seeds, t.simulated.Round(time.Second), time.Since(start).Round(time.Second), len(t.failed))
			}
		}
	}
	if *reportFile != "" {
		if err := writeReport(*reportFile, &t, time.Since(start)); err != nil {
			return reportError(err)
		}
		fmt.Println("report:", *reportFile)
	}
	switch {
	case parted != nil:
		fmt.Printf("BROKEN: seed %d has two different runs\n\n%s\n", parted.Seed, findDivergence(*which, *parted, *program))
		return 1
	case failed != nil:
		return reportError(failed)
	case uint64(t.runs) != *seeds:
		return reportError(fmt.Errorf("the two programs have both run only %d of the seeds: use a newer build for -against", t.runs))
	}
	fmt.Printf("%d double runs, %v simulated twice, in %v: always the same hash; %d failures\n",
		t.runs, t.simulated.Round(time.Second), time.Since(start).Round(time.Second), len(t.failed))
	if len(t.failed) > 0 {
		report.WriteFailure(t.failed[0], os.Stdout, gitCommit())
		return 1
	}
	return 0
}

// findDivergence runs a seed in both ways again, and describes the first event that differs.
func findDivergence(w worldSelector, r sim.Result, program string) string {
	self, err := os.Executable()
	if err != nil {
		return err.Error()
	}
	w.seed = r.Seed
	type way struct {
		program string
		env     []string
	}
	ways := []way{{self, []string{"GOMAXPROCS=1"}}, {cmp.Or(program, self), secondEnv}}
	run := func(y way, args ...string) []byte {
		cmd := exec.Command(y.program, append(args, w.toFlags()...)...)
		cmd.Env = append(os.Environ(), y.env...)
		out, _ := cmd.Output() // a failed run exits with 1
		return out
	}
	var marks [2][]world.Mark
	for i, y := range ways {
		marks[i], err = sim.ReadMarks(bytes.NewReader(run(y, "marks")))
		if err != nil {
			return err.Error()
		}
	}
	event, text := sim.FindDivergence(marks[0], marks[1])
	if event == 0 {
		return "run again, it is one run: what makes the difference is chance; sim.Twice may meet it"
	}
	// Show the last log lines of both runs, up to that event.
	w.until = fmt.Sprint(event + 1)
	for i, y := range ways {
		lines := bytes.Split(bytes.TrimSpace(run(y, "run", "-events")), []byte("\n"))
		text += fmt.Sprintf("\n\nrun %d, in words:\n%s", i+1, bytes.Join(lines[max(0, len(lines)-12):], []byte("\n")))
	}
	return text
}

// marksCommand prints the sim.Marks of a run, for findDivergence to compare.
func marksCommand(args []string) int {
	f := flag.NewFlagSet("marks", flag.ContinueOnError)
	which := worldFlags(f)
	if f.Parse(args) != nil {
		return 2
	}
	cfg, err := which.loadConfig(f.Args())
	if err != nil {
		return reportError(err)
	}
	_, list := sim.Marks(cfg)
	if err := sim.WriteMarks(os.Stdout, list); err != nil {
		return reportError(err)
	}
	return 0
}

// workerCommand is the child process of a pool. A worker runs seeds, and prints one JSON Result per
// line.
func workerCommand(args []string) int {
	f := flag.NewFlagSet("worker", flag.ContinueOnError)
	which := worldFlags(f)
	twice := f.Uint64("twice", 0, "run every Nth seed twice (0: none)")
	within := f.Duration("within", 0, "start no seed after this time (0: no limit)")
	story := f.String("story", "", "NAME/SEED: enumerate the crash points of this story; a seed is the number of one, from 0")
	if f.Parse(args) != nil {
		return 2
	}
	start := time.Now()
	out := json.NewEncoder(os.Stdout)
	if *story != "" {
		return runCrashPoints(*story, *which, out)
	}
	for which.seed = range queuedSeeds {
		if *within != 0 && time.Since(start) >= *within {
			break
		}
		cfg, err := which.loadConfig(nil)
		if err != nil {
			return reportError(err)
		}
		run := sim.Run
		if *twice > 0 && which.seed%*twice == 0 {
			run = sim.RunTwice
		}
		if out.Encode(run(cfg)) != nil {
			return 1
		}
	}
	return 0
}
