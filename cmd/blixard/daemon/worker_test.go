package daemon

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
)

func TestWorkerStartsAgainAfterPanic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var logged strings.Builder
		calls := 0
		runWorker(t.Context(), slog.New(slog.NewTextHandler(&logged, nil)), func(context.Context) {
			calls++
			if calls == 1 {
				panic("planted")
			}
		})

		if calls != 2 || !strings.Contains(logged.String(), "planted (daemon/worker_test.go:") {
			t.Errorf("got %d calls and the log %q, want 2 and the line of the panic", calls, logged.String())
		}
	})
}
