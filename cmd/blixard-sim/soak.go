package main

import (
	"bytes"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/report"
)

// endlessSeeds is more than a soak with a time limit can run.
const endlessSeeds = 1 << 40

func soakCommand(args []string) int {
	flags := flag.NewFlagSet("soak", flag.ContinueOnError)
	seeds := flags.Uint64("seeds", 100, "number of seeds")
	hours := flags.Float64("hours", 0, "run for this many hours, and continue after a failure")
	keepGoing := flags.Bool("keep-going", false, "continue after a failure")
	which := worldFlags(flags)
	flags.Uint64Var(&which.seed, "first", 1, "first seed")
	jobs := flags.Int("jobs", runtime.NumCPU(), "processes")
	twice := flags.Uint64("twice", 20, "run every Nth seed twice, and compare the runs (0: none)")
	steer := flags.Int("steer", 8, "after every Nth seed, vary a run that has reached a rare mark (0: never)")
	out := flags.String("out", "", "shrink each failure, and write its transcript and its page to this directory")
	reportFile := flags.String("report", "", "write a report to this file, with the counts of all faults and checks")
	if flags.Parse(args) != nil {
		return exitError
	}

	workers := pool{which: *which, seeds: *seeds, jobs: *jobs, flags: []string{fmt.Sprintf("-twice=%d", *twice)}}
	workers.flags = append(workers.flags, fmt.Sprintf("-steer=%d", *steer))
	if *hours > 0 {
		within := time.Duration(*hours * float64(time.Hour))
		workers.seeds = endlessSeeds
		workers.flags = append(workers.flags, "-within="+within.String())
	}

	start := time.Now()
	totals, poolErr := runSoak(workers, *twice, *keepGoing || *hours > 0)
	if totals.runs >= enoughSeeds {
		totals.marks.runStories()
		fmt.Println(totals.marks)
	}
	if *reportFile != "" {
		if err := writeReport(*reportFile, &totals, time.Since(start)); err != nil {
			return reportError(err)
		}
		fmt.Println("report:", *reportFile)
	}

	if len(totals.failed) > 0 {
		which.seed = totals.failed[0].Seed
		which.varied = totals.failed[0].Varied
		printFailure(totals.failed[0], which, nil, 0)
		if *out != "" {
			if err := saveFailure(which, *out, *jobs); err != nil {
				fmt.Fprintln(os.Stderr, "blixard-sim:", err)
			}
		}
		return exitFailed
	}
	if poolErr != nil {
		fmt.Fprintln(os.Stderr, "blixard-sim:", poolErr)
		return exitFailed
	}
	return printCoverage(&totals)
}

// runSoak runs the seeds of a pool and prints the progress. Without keepGoing, the first failure ends it.
// The workers run each twice-th seed twice.
func runSoak(workers pool, twice uint64, keepGoing bool) (soakTotals, error) {
	start := time.Now()
	shown := start
	totals := newTotal()
	totals.profile = workers.which.profile

	err := workers.forEachResult(func(result sim.Result) bool {
		totals.addResult(result)
		if runsTwice(result.Seed, twice) && len(result.Varied) == 0 {
			totals.twice++
		}
		if result.Failure != nil {
			oneLine := strings.Join(strings.Fields(result.Failure.Text), " ")
			fmt.Printf("BROKEN: seed %d, profile %s: %s\n", result.Seed, result.Profile, result.Failure.Promise)
			fmt.Printf("  %s\n  %.250s\n", result.Flags(), oneLine)
		}

		// The lines become rarer as the soak gets longer.
		if time.Since(shown) > max(progressInterval, time.Since(start)/5) {
			shown = time.Now()
			fmt.Printf("%d seeds, %v simulated in %v, %d failures\n",
				totals.runs, totals.simulated.Round(time.Second), secondsSince(start), len(totals.failed))
		}
		return keepGoing || result.Failure == nil
	})

	fmt.Printf("%d seeds, %v simulated, %d events in %v; %d of them twice\n",
		totals.runs, totals.simulated.Round(time.Second), totals.events, secondsSince(start), totals.twice)
	fmt.Println(totals.describeAlarms())
	return totals, err
}

// printCoverage prints the verdict on a soak without failures, and returns the exit code.
func printCoverage(totals *soakTotals) int {
	// A single profile may lack the states in which an operation can succeed.
	if refused := check.NeverAccepted(totals.faultsRuns); len(refused) > 0 && totals.profile == "" {
		fmt.Printf("BROKEN: %s: no seed has accepted %s.\n", check.SometimesAccepted, strings.Join(refused, ", "))
		fmt.Println("next: blixard-sim run -seed N -events shows the answers of a seed")
		return exitFailed
	}

	gaps := totals.coverageGaps()
	switch {
	case len(gaps) == 0:
		fmt.Println("No seed failed.")
		return exitOK
	case totals.runs < enoughSeeds:
		fmt.Printf("No seed failed. Some faults and fields are rare, and need %d seeds.\n", enoughSeeds)
		return exitOK
	}
	fmt.Println("INCOMPLETE: " + strings.Join(gaps, "; ") + ". Run more seeds.")
	return exitFailed
}

func writeReport(path string, totals *soakTotals, wall time.Duration) error {
	var markdown bytes.Buffer
	totals.writeMarkdown(&markdown, gitCommit(), wall)
	if err := os.WriteFile(path, markdown.Bytes(), 0o666); err != nil {
		return fmt.Errorf("save the report: %w", err)
	}
	return nil
}

// saveFailure shrinks the failure of a seed, and writes its transcript and timeline to dir.
func saveFailure(which *worldSelector, dir string, jobs int) error {
	transcript, failed, err := recordWorld(which, nil)
	if err != nil {
		return fmt.Errorf("record seed %d: %w", which.seed, err)
	}
	if failed.Failure == nil {
		return fmt.Errorf("the failure of seed %d is not repeated", which.seed)
	}
	if transcript.Config.HasOnlyTrials() {
		return nil
	}

	shrinker := &shrinking{jobs: jobs}
	shrunk, _ := shrinker.shrinkFailure(transcript, failed, time.Minute)

	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("save the transcript of seed %d: %w", which.seed, err)
	}
	path := filepath.Join(dir, fmt.Sprintf("seed-%d", which.seed))
	if err := os.WriteFile(path+".txt", []byte(shrunk.String()), 0o644); err != nil {
		return fmt.Errorf("save the transcript of seed %d: %w", which.seed, err)
	}

	timeline := report.Record(shrunk.Config)
	timeline.Command = "blixard-sim run " + path + ".txt"
	fmt.Printf("shrunk to %s.txt, shown in %s.html\n\n%s", path, path, shrunk)
	return writePage(path+".html", timeline)
}
