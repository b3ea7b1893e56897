package ctxtime

import (
	"context"
	"testing"
	"testing/synctest"
	"time"
)

func TestSleepEndsWithDurationOrContext(t *testing.T) {
	for _, test := range []struct {
		name                    string
		timeout, duration, want time.Duration
		wantActive              bool
	}{
		{"the duration passes", time.Hour, time.Minute, time.Minute, true},
		{"the context ends first", time.Second, time.Minute, time.Second, false},
		{"both have ended", 0, 0, 0, false},
	} {
		t.Run(test.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), test.timeout)
				defer cancel()

				start := time.Now()
				isActive := Sleep(ctx, test.duration)
				if slept := time.Since(start); slept != test.want || isActive != test.wantActive {
					t.Errorf("got %t after %s, want %t after %s", isActive, slept, test.wantActive, test.want)
				}
			})
		})
	}
}
