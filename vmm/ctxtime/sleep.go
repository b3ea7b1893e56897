// Package ctxtime has the sleep that a context can end, which the standard library lacks.
package ctxtime

import (
	"context"
	"time"
)

// Sleep waits until a duration has passed or ctx ends, and reports whether ctx is still active.
func Sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}
