package daemon

import (
	"context"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/blixard/blixard/core"
)

// restartPoll is how often a stopping daemon reads the status of its node. Most nodes are ready after one step.
const restartPoll = 5 * time.Millisecond

// announceRestart lets the node take longer leases for its VMs, so that they run until the next daemon renews them.
// The node limits the wait, and another signal ends it.
func (d *daemon) announceRestart() {
	live := d.live.Load()
	if live == nil {
		return
	}

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	if !live.awaitRestart(ctx) {
		d.log.Warn("stopping without waiting for longer leases; the VMs may be suspended until the daemon runs again")
	}
}

// awaitRestart sends core.Restart, and reports whether the node is ready before ctx or the node ends.
func (live *liveNode) awaitRestart(ctx context.Context) bool {
	live.inbox.Put(core.Restart{})

	for !live.loop.status.Load().Restart.Ready {
		select {
		case <-ctx.Done():
			return false
		case <-live.loop.done:
			return false
		case <-time.After(restartPoll):
		}
	}
	return true
}
