package sim

import (
	"fmt"
	"runtime"
	"strings"
	"time"

	"github.com/blixard/blixard/core/text"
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
}

// panicked is the promise that a panic breaks.
const panicked = "nothing panics"

// failRun stops the world. Only the first failure counts: what follows may be its
// consequence.
func (w *World) failRun(promise, format string, args ...any) {
	if w.isOver() {
		return
	}
	f := &Failure{Promise: promise, Text: text.Sentence(fmt.Sprintf(format, args...)), Phase: w.phase.String(), At: time.Duration(w.now), Event: w.trace.events}
	if _, file, line, ok := runtime.Caller(1); ok {
		f.Source = fmt.Sprintf("%s:%d", file[strings.LastIndex(file, "/sim/")+1:], line)
	}
	for _, l := range w.trace.lastLines(30) {
		f.Last = append(f.Last, l.String())
	}
	w.failure = f
}
