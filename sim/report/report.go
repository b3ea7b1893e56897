// Package report shows a simulated run to people.
//
// [WriteFailure] prints a failure with the commands that repeat it. [Record] runs a simulation again, and
// collects its events as a [Timeline]. [Timeline.WritePage] writes that as one HTML page, with a lane for
// each machine. [WriteFailureWithHistory] also prints what has happened to the records that a failure is about.
package report

import (
	"cmp"
	"fmt"
	"io"
	"regexp"
	"slices"
	"strings"

	"github.com/blixard/blixard/sim"
	"github.com/blixard/blixard/sim/world"
)

// maxShownFaults is how many of the latest faults WriteFailure lists.
const maxShownFaults = 30

// WriteFailure writes a failure for people: where it happened, and the commands that
// repeat it. commit identifies the code that ran, and may be empty.
func WriteFailure(r sim.Result, out io.Writer, commit string) {
	if r.Failure == nil {
		return
	}
	writeHeadline(r.Failure, out)
	writeRun(r, nil, out, commit)
}

// WriteFailureWithHistory is like [WriteFailure], and repeats the run with cfg for the history of the records that
// the failure names. The history follows the headline, because it usually has the cause.
func WriteFailureWithHistory(r sim.Result, cfg sim.Config, out io.Writer, commit string) {
	if r.Failure == nil {
		return
	}
	writeHeadline(r.Failure, out)
	names := writeHistory(cfg, out)
	writeRun(r, names, out, commit)
}

func writeHeadline(failure *world.Failure, out io.Writer) {
	fmt.Fprintf(out, "BROKEN: %s\n\n%s\n\n", failure.Promise, failure.Text)
	if failure.Source != "" {
		fmt.Fprintf(out, "the check is at %s\n\n", failure.Source)
	}
	if len(failure.NodeIDs) > 0 {
		fmt.Fprintf(out, "node ids: %s\n\n", strings.Join(failure.NodeIDs, "; "))
	}
}

// writeRun writes the faults and last inputs of a failed run, and the commands that repeat it and follow the named records.
func writeRun(r sim.Result, names []string, out io.Writer, commit string) {
	failure := r.Failure
	writeFaults(r, out)
	writeList(out, fmt.Sprintf("the last %d inputs", len(failure.Last)), failure.Last)

	fmt.Fprintf(out, "seed %d, profile %s, commit %s, at %v, event %d, trace hash %016x\n",
		r.Seed, cmp.Or(r.Profile, "none"), cmp.Or(commit, "unknown"), failure.At, failure.Event, r.Hash)
	if again := r.Command(); again != "" {
		fmt.Fprintf(out, "again: %s\n", again)
		fmt.Fprintf(out, "in full: %s -events%s\n", r.RunCommand(), followFlag(names))
	}
	fmt.Fprintln(out, "how to read this: docs/dev/simulation.md#after-a-failure")
}

// followFlag returns the flag that follows exactly these names, after a space, or "" without names.
func followFlag(names []string) string {
	if len(names) == 0 {
		return ""
	}

	var patterns []string
	for _, name := range names {
		patterns = append(patterns, regexp.QuoteMeta(name))
	}
	slices.Sort(patterns)
	return " -follow '^(" + strings.Join(slices.Compact(patterns), "|") + ")$'"
}

// writeFaults lists the latest faults, and each loss and restore of the cluster, however old.
func writeFaults(r sim.Result, out io.Writer) {
	if len(r.Injected) == 0 && len(r.Disasters) == 0 { // trials have their faults among their inputs
		return
	}

	lines := slices.Clone(lastOf(r.Injected, maxShownFaults))
	omitted := len(r.Injected) - len(lines)
	title := fmt.Sprintf("all %d faults", len(lines))
	if omitted > 0 {
		title = fmt.Sprintf("the last %d of %d faults", len(lines), len(r.Injected))
	}

	for _, step := range slices.Backward(r.Disasters) {
		lines = slices.Insert(lines, max(0, step.FaultsBefore-omitted), fmt.Sprintf("%v %s", step.At, step.Text))
	}
	writeList(out, title+" (without failpoints, which fail one operation, such as a message or a build)", lines)
}

func writeList(out io.Writer, title string, lines []string) {
	fmt.Fprintf(out, "%s:\n  %s\n\n", title, strings.Join(lines, "\n  "))
}

// lastOf returns the last n items of a list, or all of a shorter one.
func lastOf[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }
