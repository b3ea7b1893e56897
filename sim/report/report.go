// Package report shows a simulated run to people.
//
// [WriteFailure] prints a failure with the command that repeats it. [Record] runs a simulation again, and
// collects its events as a [Timeline]. [Timeline.WritePage] writes that as one HTML page, with a lane for
// each machine.
package report

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"github.com/blixard/blixard/sim"
)

// WriteFailure writes a failure for people: where it happened, and the command that
// repeats it. commit is of the code that ran.
func WriteFailure(r sim.Result, out io.Writer, commit string) {
	f := r.Failure
	if f == nil {
		return
	}
	if commit == "" {
		commit = "unknown"
	}
	list := func(title string, lines []string) {
		fmt.Fprintf(out, "%s:\n  %s\n\n", title, strings.Join(lines, "\n  "))
	}
	fmt.Fprintf(out, "BROKEN: %s\n\n%s\n\n", f.Promise, f.Text)
	if f.Source != "" {
		fmt.Fprintf(out, "the check is at %s\n\n", f.Source)
	}
	faults := r.Injected[max(0, len(r.Injected)-30):]
	list(fmt.Sprintf("the last %d of %d faults, without lost messages and other failpoints", len(faults), len(r.Injected)), faults)
	list(fmt.Sprintf("the last %d inputs", len(f.Last)), f.Last)
	fmt.Fprintf(out, "seed %d, profile %s, commit %s, at %v, event %d, trace hash %016x\n", r.Seed, cmp.Or(r.Profile, "none"), commit, f.At, f.Event, r.Hash)
	if again := r.Command(); again != "" {
		fmt.Fprintf(out, "again: %s\n", again)
	}
}
