// Package trials has what all trials without a cluster share: the random choices, the trace and the verdict.
package trials

import (
	"fmt"
	"math/rand/v2"
)

// Observer gets the events of a trial. The calls are not concurrent.
type Observer interface {
	// Trace gets a line that is the same in each run of a seed.
	Trace(line string)
	// CountEvent counts a fault.
	CountEvent(name string)
	// Fail is called at most once in a trial.
	Fail(promise, text string)
}

// Trial is one trial.
type Trial struct {
	Observer
	// Random makes all choices.
	Random    *rand.Rand
	HasFailed bool
}

// Tracef traces a formatted line.
func (t *Trial) Tracef(format string, args ...any) { t.Trace(fmt.Sprintf(format, args...)) }

// Failf reports a broken promise, unless the trial has failed already.
func (t *Trial) Failf(promise, format string, args ...any) {
	if !t.HasFailed {
		t.HasFailed = true
		t.Fail(promise, fmt.Sprintf(format, args...))
	}
}
