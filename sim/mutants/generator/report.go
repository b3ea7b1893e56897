package main

import (
	"cmp"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"
)

// writeReport lists the bugs that survived, and counts the others. The list has the form of
// equivalent.txt.
func writeReport(out io.Writer, bugs []bug, found map[string]finding, reasons map[string]string) {
	bugs = slices.Clone(bugs)
	slices.SortFunc(bugs, func(a, b bug) int {
		return cmp.Or(cmp.Compare(a.Dir, b.Dir), cmp.Compare(a.File, b.File), cmp.Compare(a.Line, b.Line))
	})

	var total tally
	groups := map[string]tally{} // by kind, and by package
	var slowest time.Duration
	for _, b := range bugs {
		result, wasSearched := found[b.Key]
		isEquivalent := reasons[b.Key] != ""
		if !wasSearched && !isEquivalent {
			continue
		}

		total = total.with(result, isEquivalent)
		groups[b.Kind] = groups[b.Kind].with(result, isEquivalent)
		groups[b.Dir] = groups[b.Dir].with(result, isEquivalent)
		if result.By != "" {
			slowest = max(slowest, result.CPU)
		} else if !isEquivalent {
			writeSurvivor(out, b, result)
		}
	}

	fmt.Fprintf(out, "%-16s %5s %6s %10s %11s %9s %6s\n", "", "BUGS", "TESTS", "SIMULATOR", "EQUIVALENT", "SURVIVE", "SCORE")
	for _, name := range slices.Concat(kinds, pure) {
		if group, ok := groups[name]; ok {
			group.writeRow(out, name)
		}
	}
	total.writeRow(out, "all")

	fmt.Fprintf(out, "the slowest catch took %.1f CPU seconds\n", slowest.Seconds())
	if rest := len(bugs) - total.bugs; rest > 0 {
		fmt.Fprintf(out, "%d more were not looked for yet\n", rest)
	}
}

func writeSurvivor(out io.Writer, b bug, result finding) {
	how := "no check has run it"
	switch {
	case result.Seeds > 0:
		how = fmt.Sprintf("%d of %d seeds run differently", result.Differs, result.Seeds)
	case result.Trials > 0:
		how = "tests run it, but no seed"
	}
	name, diff, _ := strings.Cut(b.Key, "\n")
	fmt.Fprintf(out, "%s %s (%s)\n%s\n", name, b.sourcePosition(), how, diff)
}

// tally counts some bugs by their fate.
type tally struct{ bugs, tests, simulator, equivalent, survived int }

// with returns the tally after one more bug.
func (t tally) with(result finding, isEquivalent bool) tally {
	t.bugs++
	switch {
	case isEquivalent:
		t.equivalent++
	case result.By == "":
		t.survived++
	case result.Simulated:
		t.simulator++
	default:
		t.tests++
	}
	return t
}

func (t tally) writeRow(out io.Writer, name string) {
	score := "-"
	if catchable := t.bugs - t.equivalent; catchable > 0 {
		caught := t.tests + t.simulator
		score = fmt.Sprintf("%.0f%%", 100*float64(caught)/float64(catchable))
	}
	fmt.Fprintf(out, "%-16s %5d %6d %10d %11d %9d %6s\n", name, t.bugs, t.tests, t.simulator, t.equivalent, t.survived, score)
}

// sourcePosition returns the position of a bug: core/cluster/drain.go:12.
func (b bug) sourcePosition() string { return fmt.Sprintf("%s/%s:%d", b.Dir, b.File, b.Line) }
