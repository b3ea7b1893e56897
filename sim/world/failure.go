package world

import (
	"fmt"
	"runtime"
	"strings"
	"time"

	"github.com/blixard/blixard/sim/seed/trace"
	"github.com/blixard/blixard/sim/world/exemption"
)

// Failure is a violated guarantee.
type Failure struct {
	Promise string
	Source  string // the file and line of the check
	Phase   string // of the run: founding, safety or healed
	Text    string
	At      time.Duration
	Event   uint64
	Last    []string
	NodeIDs []string // for each machine, the ids that it has had
}

// Panicked is the promise that a panic breaks.
const Panicked = "nothing panics"

// Excuse counts a use of an exemption: a promise is not met, and the run continues.
func (w *World) Excuse(e *exemption.Exemption) { w.Excused[e.Name]++ }

// Excuses returns applies, and counts a use of the exemption if that is true. The caller should first have found that
// the promise is not met, so that the count shows whether the exemption is needed.
func (w *World) Excuses(e *exemption.Exemption, applies bool) bool {
	if applies {
		w.Excuse(e)
	}
	return applies
}

// SourceOfCaller returns the file and the line of a call, counted like the frames of runtime.Caller.
func SourceOfCaller(skip int) string {
	_, file, line, _ := runtime.Caller(skip + 1) // each caller has that many frames
	return fmt.Sprintf("%s:%d", file[strings.LastIndex(file, "/sim/")+1:], line)
}

// FailRun stops the world. Only the first failure counts: what follows may be its
// consequence.
func (w *World) FailRun(promise, format string, args ...any) {
	if w.IsOver() {
		return
	}

	failure := &Failure{
		Promise: promise,
		Text:    trace.ExpandMarkers(fmt.Sprintf(format, args...)),
		Phase:   w.Phase.String(),
		At:      time.Duration(w.Now),
		Event:   w.trace.Events,
		NodeIDs: w.describeNodeIDs(),
		Source:  SourceOfCaller(1),
	}
	for _, l := range w.trace.LastLines(30) {
		failure.Last = append(failure.Last, w.trace.Format(l))
	}
	w.Failure = failure
}
