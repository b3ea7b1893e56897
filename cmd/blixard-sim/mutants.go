package main

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"runtime"
	"slices"
	"strings"
	"time"

	"github.com/blixard/blixard/sim/mutants"
	"github.com/blixard/blixard/sim/mutants/mutant"
)

// searchMutants activates all planted bugs or the named ones, each in its own process. searchMutants
// prints which check finds each bug, and how soon.
func searchMutants(args []string) int {
	f := flag.NewFlagSet("mutants", flag.ContinueOnError)
	seeds := f.Int("seeds", 500, "maximum number of seeds for each bug")
	first := f.Uint64("first", 1, "first seed")
	jobs := f.Int("jobs", runtime.NumCPU(), "processes")
	plain := f.Bool("plain", false, "use only random seeds, without the stories and worlds for single bugs")
	few := f.Bool("few", false, "plant only the bugs that CI plants")
	shrinks := f.Bool("shrink", false, "shrink the run that finds each bug, for at most a minute")
	verbose := f.Bool("v", false, "print each failure")
	if f.Parse(args) != nil {
		return 2
	}
	if !mutant.Built {
		fmt.Fprintln(os.Stderr, "blixard-sim: this build has no planted bugs: use scripts/mutants")
		return 2
	}
	var list []mutants.Mutant
	for _, m := range mutants.All {
		if f.NArg() == 0 && (m.Few || !*few) || slices.Contains(f.Args(), m.Name) {
			list = append(list, m)
		}
	}
	if len(list) < f.NArg() || len(list) == 0 {
		fmt.Fprintln(os.Stderr, "blixard-sim: unknown planted bug; sim/mutants/table_*.go have the names")
		return 2
	}
	if *shrinks {
		return shrinkMutants(list, *jobs, batch{first: *first, seeds: *seeds, plain: *plain})
	}
	s := search{batch: batch{first: *first, seeds: *seeds, plain: *plain}, jobs: *jobs, run: searchInChild}
	return printFinds(s, list, *verbose)
}

// printFinds prints each result when it arrives, and then a summary. printFinds returns the exit code.
func printFinds(s search, list []mutants.Mutant, verbose bool) int {
	start := time.Now()
	fmt.Printf("%7s %-26s %-38s %9s %11s %7s\n", "", "MUTANT", "CAUGHT BY", "IN", "SIMULATED", "WALL")
	var finds []mutants.Find
	var missed []string
	soon := 0
	for r := range s.results(list) {
		finds = append(finds, r)
		by := r.By
		in := "a story"
		if !r.OK {
			by = "MISSED"
			missed = append(missed, r.Name)
		} else if r.Simulated <= 1000*time.Second {
			soon++
		}
		if r.Seeds > 0 {
			in = fmt.Sprintf("%d seeds", r.Seeds)
		}
		fmt.Printf("%3d/%-3d %-26s %-38s %9s %10.0fs %6.1fs\n", len(finds), len(list), r.Name, by, in, r.Simulated.Seconds(), r.Wall.Seconds())
		if r.By != "" && (verbose || !r.OK) {
			fmt.Printf("seed %d: %s: %s\n", r.Seed, r.By, r.Text)
		}
	}
	slices.SortFunc(finds, func(a, b mutants.Find) int { return cmp.Compare(b.Wall, a.Wall) })
	fmt.Print("slowest:")
	for _, r := range finds[:min(5, len(finds))] {
		fmt.Printf(" %s (%.0f s)", r.Name, r.Wall.Seconds())
	}
	fmt.Printf("\n%d caught, %d missed; %d within 1,000 simulated seconds; %.0f s\n", len(list)-len(missed), len(missed), soon, time.Since(start).Seconds())
	switch {
	case len(missed) > 0:
		fmt.Println("MISSED:", strings.Join(missed, " "))
	case !s.plain && len(list) >= enoughMutants && 10*soon < 9*len(list):
		fmt.Println("TOO SLOW: 90% should be found within 1,000 simulated seconds")
	default:
		return 0
	}
	return 1
}

// enoughMutants is the smallest sample for which the share of quickly found bugs is checked.
const enoughMutants = 50

// searchInChild searches for one bug in a child process. A World needs a process to itself, and the
// bug may crash it.
func searchInChild(name string, b batch) mutants.Find {
	r := mutants.Find{Name: name}
	self, err := os.Executable()
	if err == nil {
		var out []byte
		cmd := exec.Command(self, "mutant", fmt.Sprint("-seeds=", b.seeds), fmt.Sprint("-first=", b.first), fmt.Sprint("-plain=", b.plain), name)
		// the other cores have searches of their own
		cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
		cmd.Stderr = os.Stderr
		if out, err = cmd.Output(); err == nil {
			err = json.Unmarshal(out, &r)
		}
	}
	if err != nil {
		r.Text = err.Error()
		r.By = processEnded
	}
	return r
}

// mutantCommand is the child process of searchInChild, and prints a Find as JSON.
func mutantCommand(args []string) int {
	f := flag.NewFlagSet("mutant", flag.ContinueOnError)
	seeds := f.Int("seeds", 500, "maximum number of seeds")
	first := f.Uint64("first", 1, "first seed")
	plain := f.Bool("plain", false, "use only random seeds")
	if f.Parse(args) != nil || f.NArg() != 1 {
		return 2
	}
	m, ok := mutants.Lookup(f.Arg(0))
	if !ok {
		return 2
	}
	if *plain {
		m = m.Seeds()
	}
	if json.NewEncoder(os.Stdout).Encode(m.Search(*first, *seeds)) != nil {
		return 1
	}
	return 0
}
