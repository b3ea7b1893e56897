package main

import (
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/check"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/fault"
	"github.com/blixard/blixard/sim/world/exemption"
)

// soakTotals accumulates the results of a soak.
type soakTotals struct {
	profile     string
	runs, twice int // of seeds
	variations  int
	marks       markTotals
	simulated   time.Duration
	events      uint64
	// These maps count by name: first the occurrences, then the runs with at least one.
	faults, checks         map[string]int
	faultsRuns, checksRuns map[string]int
	excused, excusedRuns   map[string]int
	used                   client.UsedFields
	failed                 []sim.Result
	// These fields count only the runs with a general profile.
	generalRuns                          int
	generalFaultsRuns, generalChecksRuns map[string]int
}

func newTotal() soakTotals {
	return soakTotals{
		faults:            map[string]int{},
		faultsRuns:        map[string]int{},
		generalFaultsRuns: map[string]int{},
		checks:            map[string]int{},
		checksRuns:        map[string]int{},
		generalChecksRuns: map[string]int{},
		used:              client.UsedFields{},
		marks:             newMarkTotals(),
		excused:           map[string]int{},
		excusedRuns:       map[string]int{},
	}
}

func (t *soakTotals) addResult(r sim.Result) {
	t.marks.addResult(r)
	t.simulated += r.Simulated
	t.events += r.Events
	maps.Copy(t.used, r.Used)
	if r.Failure != nil {
		t.failed = append(t.failed, r)
	}

	// A variation repeats a part of its seed, and would distort the shares.
	if len(r.Varied) > 0 {
		t.variations++
		return
	}

	t.runs++
	addCounts(t.faults, r.Faults)
	addCounts(t.checks, r.Checks)
	addCounts(t.excused, r.Excused)
	countRun(t.excusedRuns, r.Excused)
	countRun(t.faultsRuns, r.Faults)
	countRun(t.checksRuns, r.Checks)

	if sim.IsGeneral(r.Profile) {
		t.generalRuns++
		countRun(t.generalFaultsRuns, r.Faults)
		countRun(t.generalChecksRuns, r.Checks)
	}
}

// describeAlarms returns the number of failures in seeds, and that in variations.
func (t *soakTotals) describeAlarms() string {
	inVariations := 0
	for _, r := range t.failed {
		if len(r.Varied) > 0 {
			inVariations++
		}
	}
	return fmt.Sprintf("Alarms: %d in %d seeds, and %d in %d variations.", len(t.failed)-inVariations, t.runs, inVariations, t.variations)
}

func addCounts(sums, counts map[string]int) {
	for name, count := range counts {
		sums[name] += count
	}
}

// countRun adds one run for each name that has occurred in it.
func countRun(runs, counts map[string]int) {
	for name, count := range counts {
		if count > 0 {
			runs[name]++
		}
	}
}

// reachesOnePercent reports whether part is at least 1% of all, and not 0.
func reachesOnePercent(part, all int) bool { return part > 0 && 100*part >= all }

// enoughSeeds is the smallest soak for which a coverage of 1% is required.
const enoughSeeds = 500

// coverageGaps lists the faults and checkers that were never active. With enoughSeeds, it also lists
// those active in less than 1% of the seeds, and unused fields. The profiles with a subject disable most faults, so
// 1% of the general seeds also suffices. With seedsForMarks, it lists each cold mark.
//
// The profile "migrating" instead requires each of check.MigrationProbes and migrationCheckers once.
func (t *soakTotals) coverageGaps() []string {
	if t.profile == "migrating" {
		return t.migrationGaps()
	}

	gaps := slices.Concat(
		t.rarelyActive("fault", fault.Required(), t.faultsRuns, t.generalFaultsRuns),
		t.rarelyActive("checker", check.Names, t.checksRuns, t.generalChecksRuns),
	)
	if t.runs >= enoughSeeds {
		command := (&logv1.Command{}).ProtoReflect().Descriptor()
		for _, field := range t.used.Missing(command) {
			gaps = append(gaps, fmt.Sprintf("no client, host or leader has set %s", field))
		}
	}
	if t.runs >= seedsForMarks {
		for _, name := range t.marks.cold() {
			gaps = append(gaps, fmt.Sprintf("no run and no story has reached the mark %q", name))
		}
	}
	return gaps
}

// rarelyActive describes the faults or checkers among names that were active in too few runs.
func (t *soakTotals) rarelyActive(kind string, names []string, runs, generalRuns map[string]int) (gaps []string) {
	for _, name := range names {
		isFrequent := reachesOnePercent(runs[name], t.runs) || reachesOnePercent(generalRuns[name], t.generalRuns)
		switch {
		case runs[name] == 0:
			gaps = append(gaps, "the "+kind+" "+name+" was never active")
		case t.runs >= enoughSeeds && !isFrequent:
			share := t.percentOfRuns(runs[name])
			gaps = append(gaps, fmt.Sprintf("the %s %s was active in %s of the seeds, and should be in 1%%", kind, name, share))
		}
	}
	return gaps
}

func (t *soakTotals) migrationGaps() (gaps []string) {
	for _, name := range check.MigrationProbes {
		if t.faultsRuns[name] == 0 {
			gaps = append(gaps, name+" was never met")
		}
	}
	for _, name := range migrationCheckers {
		if t.checksRuns[name] == 0 {
			gaps = append(gaps, "the checker "+name+" was never active")
		}
	}
	return gaps
}

// migrationCheckers are the checkers that a soak of migrations must exercise.
var migrationCheckers = []string{"migrations", "instances", "placed", "capacity", "states", "witness", "volumes", "addresses"}

func (t *soakTotals) percentOfRuns(runs int) string {
	return fmt.Sprintf("%.1f%%", 100*float64(runs)/float64(max(t.runs, 1)))
}

// probeNames returns the entries of t.faults that are not faults. They mark rare code paths that
// were reached.
func (t *soakTotals) probeNames() (names []string) {
	for _, name := range slices.Sorted(maps.Keys(t.faults)) {
		if !slices.Contains(fault.Required(), name) {
			names = append(names, name)
		}
	}
	return names
}

// writeMarkdown writes the report of a soak.
func (t *soakTotals) writeMarkdown(out io.Writer, commit string, wall time.Duration) {
	fmt.Fprintf(out, "# Soak of the simulator\n\n")
	fmt.Fprintf(out, "Commit %s; %d seeds, %.1f hours simulated, %d events, in %v. %d of the seeds were run twice.\n",
		commit, t.runs, t.simulated.Hours(), t.events, wall.Round(time.Second), t.twice)

	fmt.Fprintf(out, "\n## Failures\n\n%s\n\n", t.describeAlarms())
	for _, r := range t.failed {
		fmt.Fprintf(out, "- seed %d, profile %s: %s, at %v\n  `%s`\n",
			r.Seed, r.Profile, r.Failure.Promise, r.Failure.At.Round(time.Millisecond), r.Command())
	}
	if missing := t.coverageGaps(); len(missing) > 0 {
		fmt.Fprintf(out, "\nINCOMPLETE: %s.\n", strings.Join(missing, "; "))
	}

	t.marks.writeTable(out)
	t.writeTable(out, "Faults", fault.Required(), t.faults, t.faultsRuns)
	t.writeTable(out, "Rare situations that were reached", t.probeNames(), t.faults, t.faultsRuns)
	t.writeTable(out, "Checks of each checker", check.Names, t.checks, t.checksRuns)

	var exemptions []string
	for _, e := range exemption.All() {
		exemptions = append(exemptions, e.Name)
	}
	t.writeTable(out, "Uses of each exemption", exemptions, t.excused, t.excusedRuns)
}

func (t *soakTotals) writeTable(out io.Writer, title string, names []string, count, runs map[string]int) {
	fmt.Fprintf(out, "\n## %s\n\n| | times | in seeds |\n|---|---|---|\n", title)
	for _, name := range slices.Sorted(slices.Values(names)) {
		fmt.Fprintf(out, "| %s | %d | %s |\n", name, count[name], t.percentOfRuns(runs[name]))
	}
}
