package main

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"time"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/report"
)

// maxFailures ends a soak that continues after failures.
const maxFailures = 20

func soakCommand(args []string) int {
	f := flag.NewFlagSet("soak", flag.ContinueOnError)
	seeds := f.Uint64("seeds", 100, "number of seeds")
	hours := f.Float64("hours", 0, "run for this many hours, and continue after a failure")
	keepGoing := f.Bool("keep-going", false, "continue after a failure")
	which := worldFlags(f)
	f.Uint64Var(&which.seed, "first", 1, "first seed")
	jobs := f.Int("jobs", runtime.NumCPU(), "processes")
	twice := f.Uint64("twice", 20, "run every Nth seed twice, and compare the runs (0: none)")
	out := f.String("out", "", "shrink each failure, and write its transcript and its page to this directory")
	reportFile := f.String("report", "", "write a report to this file, with the counts of all faults and checks")
	if f.Parse(args) != nil {
		return 2
	}
	start := time.Now()
	shown := time.Now()
	p := pool{which: *which, seeds: *seeds, jobs: *jobs, flags: []string{fmt.Sprintf("-twice=%d", *twice)}}
	most := 1
	if *keepGoing || *hours > 0 {
		most = maxFailures
	}
	if *hours > 0 {
		p.seeds = 1 << 40
		p.flags = append(p.flags, "-within="+time.Duration(*hours*float64(time.Hour)).String())
	}
	t := newTotal()
	t.profile = which.profile
	err := p.forEachResult(func(r sim.Result) bool {
		t.addResult(r)
		if *twice > 0 && r.Seed%*twice == 0 {
			t.twice++
		}
		if r.Failure != nil {
			fmt.Printf("BROKEN: seed %d, profile %s: %s\n", r.Seed, r.Profile, r.Failure.Promise)
			fmt.Printf("  %.250s\n", strings.Join(strings.Fields(r.Failure.Text), " "))
		}
		if time.Since(shown) > max(10*time.Second, time.Since(start)/5) {
			shown = time.Now()
			fmt.Printf("%d seeds, %v simulated in %v, %d failures\n",
				t.runs, t.simulated.Round(time.Second), time.Since(start).Round(time.Second), len(t.failed))
		}
		return len(t.failed) < most
	})
	fmt.Printf("%d seeds, %v simulated, %d events in %v; %d of them twice\n",
		t.runs, t.simulated.Round(time.Second), t.events, time.Since(start).Round(time.Second), t.twice)
	if *reportFile != "" {
		if err := writeReport(*reportFile, &t, time.Since(start)); err != nil {
			return reportError(err)
		}
		fmt.Println("report:", *reportFile)
	}
	switch {
	case len(t.failed) > 0:
		report.WriteFailure(t.failed[0], os.Stdout, gitCommit())
		if *out != "" {
			which.seed = t.failed[0].Seed
			if err := saveFailure(which, *out, *jobs); err != nil {
				fmt.Fprintln(os.Stderr, "blixard-sim:", err)
			}
		}
		return 1
	case err != nil:
		fmt.Fprintln(os.Stderr, "blixard-sim:", err)
		return 1
	}
	switch missing := t.coverageGaps(); {
	case len(missing) == 0:
		fmt.Println("No seed failed.")
	case t.runs < enoughSeeds:
		fmt.Printf("No seed failed. Some faults and fields are rare, and need %d seeds.\n", enoughSeeds)
	default:
		fmt.Println("INCOMPLETE: " + strings.Join(missing, "; ") + ". Run more seeds.")
		return 1
	}
	return 0
}

func writeReport(path string, t *soakTotals, wall time.Duration) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	t.writeMarkdown(f, gitCommit(), wall)
	return f.Close()
}

// saveFailure shrinks the failure of a seed, and writes its transcript and timeline to dir.
func saveFailure(w *worldSelector, dir string, jobs int) error {
	t, failed, err := recordWorld(w, nil)
	if err != nil || failed.Failure == nil {
		return fmt.Errorf("the failure of seed %d is not repeated: %w", w.seed, err)
	}
	s := &shrinking{jobs: jobs, timeout: 20 * time.Second}
	t, _ = s.shrinkFailure(t, failed, time.Minute)
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	path := filepath.Join(dir, fmt.Sprintf("seed-%d", w.seed))
	if err := os.WriteFile(path+".txt", []byte(t.String()), 0o644); err != nil {
		return err
	}
	timeline := report.Record(t.Config)
	timeline.Command = "blixard-sim run " + path + ".txt"
	fmt.Printf("shrunk to %s.txt, shown in %s.html\n\n%s", path, path, t)
	return writePage(path+".html", timeline)
}
