package guestconn

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/guest/agent"
)

const seedSize = 64 // bytes

// NotifyRestored sends r to an agent, with retries, and returns how far the guest's clock was moved.
func (a *Agents) NotifyRestored(ctx context.Context, run string, r agent.Restored) (time.Duration, error) {
	for {
		step, err := a.notifyRestoredOnce(ctx, run, r)
		if err == nil {
			return step, nil
		}
		hasNoSocket := errors.Is(err, unix.ENOENT)
		if hasNoSocket || isFromAgent(err) {
			return 0, err
		}

		if !ctxtime.Sleep(ctx, agentRetry) {
			return 0, err
		}
	}
}

// isFromAgent reports whether the agent has received a request, and has reported its failure.
func isFromAgent(err error) bool {
	_, ok := errors.AsType[agent.Error](err)
	return ok
}

func (a *Agents) notifyRestoredOnce(ctx context.Context, run string, r agent.Restored) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, agentCallTimeout)
	defer cancel()

	// The handshake may be slow, so complete it before reading the clock.
	if err := a.Ping(ctx, run); err != nil {
		return 0, err
	}

	r.Seed = make([]byte, seedSize)
	if _, err := rand.Read(r.Seed); err != nil {
		return 0, err
	}
	r.UnixNS = time.Now().UnixNano()

	var step time.Duration
	err := a.WithConn(ctx, run, func(c *agent.Client) (err error) {
		step, err = c.SetRestored(ctx, r)
		return err
	})
	return step, err
}
