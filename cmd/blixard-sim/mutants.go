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
	flags := flag.NewFlagSet("mutants", flag.ContinueOnError)
	seeds := flags.Int("seeds", 500, "maximum number of seeds for each bug")
	first := flags.Uint64("first", 1, "first seed")
	jobs := flags.Int("jobs", runtime.NumCPU(), "processes")
	plain := flags.Bool("plain", false, "use only random seeds, without the stories and worlds for single bugs")
	few := flags.Bool("few", false, "plant only the bugs that CI plants")
	shrinks := flags.Bool("shrink", false, "shrink the run that finds each bug, for at most a minute")
	verbose := flags.Bool("v", false, "print each failure")
	if flags.Parse(args) != nil {
		return exitError
	}
	if !mutant.Built {
		fmt.Fprintln(os.Stderr, "blixard-sim: this build has no planted bugs: use scripts/mutants")
		return exitError
	}

	list := selectMutants(flags.Args(), *few)
	if len(list) < flags.NArg() || len(list) == 0 {
		fmt.Fprintln(os.Stderr, "blixard-sim: unknown planted bug; sim/mutants/table_*.go have the names")
		return exitError
	}

	searched := batch{first: *first, seeds: *seeds, plain: *plain}
	if *shrinks {
		return shrinkMutants(list, *jobs, searched)
	}
	return printFinds(search{batch: searched, jobs: *jobs, run: searchInChild}, list, *verbose)
}

// selectMutants returns the named bugs. Without names, it returns all, or only the few that CI plants.
func selectMutants(names []string, onlyFew bool) (list []mutants.Mutant) {
	for _, m := range mutants.All {
		isSelected := m.Few || !onlyFew
		if len(names) > 0 {
			isSelected = slices.Contains(names, m.Name)
		}
		if isSelected {
			list = append(list, m)
		}
	}
	return list
}

// A search must find quickPercent of the bugs within quickFind of simulated time. The share is checked only
// for at least enoughMutants.
const (
	quickFind     = 1000 * time.Second
	quickPercent  = 90
	enoughMutants = 50
)

// printFinds prints each result when it arrives, and then a summary. printFinds returns the exit code.
func printFinds(s search, list []mutants.Mutant, verbose bool) int {
	start := time.Now()
	fmt.Printf("%7s %-26s %-38s %9s %11s %7s\n", "", "MUTANT", "CAUGHT BY", "IN", "SIMULATED", "WALL")

	var finds []mutants.Find
	var missed []string
	quick := 0
	for find := range s.results(list) {
		finds = append(finds, find)
		if !find.OK {
			missed = append(missed, find.Name)
		} else if find.Simulated <= quickFind {
			quick++
		}
		fmt.Printf("%3d/%-3d ", len(finds), len(list))
		printFind(find, verbose)
	}

	printSlowest(finds)
	fmt.Printf("%d caught, %d missed; %d within 1,000 simulated seconds; %.0f s\n",
		len(list)-len(missed), len(missed), quick, time.Since(start).Seconds())
	if len(missed) > 0 {
		fmt.Println("MISSED:", strings.Join(missed, " "))
		return exitFailed
	}

	checksSpeed := !s.plain && len(list) >= enoughMutants
	if checksSpeed && 100*quick < quickPercent*len(list) {
		fmt.Println("TOO SLOW: 90% should be found within 1,000 simulated seconds")
		return exitFailed
	}
	return exitOK
}

// printFind prints the row of one bug. A failure of an unexpected check is always shown in full.
func printFind(find mutants.Find, verbose bool) {
	by := find.By
	if !find.OK {
		by = "MISSED"
	}
	in := "a story"
	if find.Seeds > 0 {
		in = fmt.Sprintf("%d seeds", find.Seeds)
	}
	fmt.Printf("%-26s %-38s %9s %10.0fs %6.1fs\n", find.Name, by, in, find.Simulated.Seconds(), find.Wall.Seconds())

	if find.By != "" && (verbose || !find.OK) {
		fmt.Printf("seed %d: %s: %s\n", find.Seed, find.By, find.Text)
	}
}

// printSlowest sorts finds, and prints the first ones.
func printSlowest(finds []mutants.Find) {
	const shown = 5
	slices.SortFunc(finds, func(a, b mutants.Find) int { return cmp.Compare(b.Wall, a.Wall) })
	fmt.Print("slowest:")
	for _, find := range finds[:min(shown, len(finds))] {
		fmt.Printf(" %s (%.0f s)", find.Name, find.Wall.Seconds())
	}
	fmt.Println()
}

// searchInChild searches for one bug in a child process. A World needs a process to itself, and the
// bug may crash it.
func searchInChild(name string, b batch) mutants.Find {
	find := mutants.Find{Name: name}
	if err := runMutantCommand(name, b, &find); err != nil {
		find.By = processEnded
		find.Text = err.Error()
	}
	return find
}

// runMutantCommand runs mutantCommand in a child process, and decodes its output into find.
func runMutantCommand(name string, b batch, find *mutants.Find) error {
	self, err := os.Executable()
	if err != nil {
		return fmt.Errorf("find this program to start the search: %w", err)
	}

	cmd := exec.Command(self, "mutant", fmt.Sprint("-seeds=", b.seeds), fmt.Sprint("-first=", b.first), fmt.Sprint("-plain=", b.plain), name)
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1") // the other cores have searches of their own
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return fmt.Errorf("run the search: %w", err)
	}
	if err := json.Unmarshal(out, find); err != nil {
		return fmt.Errorf("read the result of the search: %w", err)
	}
	return nil
}

// mutantCommand is the child process of searchInChild, and prints a Find as JSON.
func mutantCommand(args []string) int {
	flags := flag.NewFlagSet("mutant", flag.ContinueOnError)
	seeds := flags.Int("seeds", 500, "maximum number of seeds")
	first := flags.Uint64("first", 1, "first seed")
	plain := flags.Bool("plain", false, "use only random seeds")
	if flags.Parse(args) != nil || flags.NArg() != 1 {
		return exitError
	}

	bug, ok := mutants.Lookup(flags.Arg(0))
	if !ok {
		return exitError
	}
	if *plain {
		bug = bug.Seeds()
	}

	find := bug.Search(*first, *seeds)
	if err := json.NewEncoder(os.Stdout).Encode(find); err != nil {
		return exitFailed
	}
	return exitOK
}
