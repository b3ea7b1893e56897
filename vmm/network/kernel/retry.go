package kernel

import (
	"sync/atomic"
	"time"
)

// retryPause limits the work that a step causes which keeps failing.
const retryPause = 3 * time.Second

// retry schedules the repetition of a step whose failure does not fail the caller. A retry is safe for concurrent use.
type retry struct {
	failedAt atomic.Pointer[time.Time] // nil after a success
}

// record stores the result of an attempt, and reports whether it begins a series of failures. Only that one is logged.
func (r *retry) record(err error) (isFirstFailure bool) {
	if err == nil {
		r.failedAt.Store(nil)
		return false
	}
	return r.failedAt.Swap(new(time.Now())) == nil
}

// isDue reports whether the last attempt has failed, at least retryPause ago.
func (r *retry) isDue() bool {
	failedAt := r.failedAt.Load()
	return failedAt != nil && time.Since(*failedAt) >= retryPause
}
