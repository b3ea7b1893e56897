// Package report shows a simulated run to people.
//
// [WriteFailure] prints a failure with the command that repeats it. [Record] runs a simulation again, and
// collects its events as a [Timeline]. [Timeline.WritePage] writes that as one HTML page, with a lane for
// each machine. [WriteHistory] prints what has happened to the records that a failure is about.
package report

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/blixard/blixard/sim"
)

// maxShownFaults is how many of the latest faults WriteFailure lists.
const maxShownFaults = 30

// WriteFailure writes a failure for people: where it happened, and the command that
// repeats it. commit identifies the code that ran, and may be empty.
func WriteFailure(r sim.Result, out io.Writer, commit string) {
	failure := r.Failure
	if failure == nil {
		return
	}

	fmt.Fprintf(out, "BROKEN: %s\n\n%s\n\n", failure.Promise, failure.Text)
	if failure.Source != "" {
		fmt.Fprintf(out, "the check is at %s\n\n", failure.Source)
	}

	faults := lastOf(r.Injected, maxShownFaults)
	title := fmt.Sprintf("all %d faults", len(faults))
	if len(faults) < len(r.Injected) {
		title = fmt.Sprintf("the last %d of %d faults", len(faults), len(r.Injected))
	}
	writeList(out, title+" (without failpoints, which fail one operation, such as a message or a build)", faults)
	writeList(out, fmt.Sprintf("the last %d inputs", len(failure.Last)), failure.Last)

	fmt.Fprintf(out, "seed %d, profile %s, commit %s, at %v, event %d, trace hash %016x\n",
		r.Seed, cmp.Or(r.Profile, "none"), cmp.Or(commit, "unknown"), failure.At, failure.Event, r.Hash)
	if again := r.Command(); again != "" {
		fmt.Fprintf(out, "again: %s\n", again)
	}
}

func writeList(out io.Writer, title string, lines []string) {
	fmt.Fprintf(out, "%s:\n  %s\n\n", title, strings.Join(lines, "\n  "))
}

// lastOf returns the last n items of a list, or all of a shorter one.
func lastOf[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }
