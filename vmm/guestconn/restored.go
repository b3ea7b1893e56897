package guestconn

import (
	"context"
	"crypto/rand"
	"errors"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
)

// A guest cannot detect that it was restored from saved memory. The clock is behind, and all guests
// from one snapshot generate the same random numbers. So the host sends the agent the time, a random
// seed and the VM's identity as soon as the guest runs. This resync runs outside the VM's queue, may
// be repeated, and is skipped without an agent. A guest is also resynced after a pause, to correct
// its clock.

const (
	// ResyncTimeout is how long a resync waits for the agent.
	ResyncTimeout = 30 * time.Second
	AgentRetry    = 200 * time.Millisecond
	SeedSize      = 64
)

// AgentCallTimeout limits one request to the agent.
var AgentCallTimeout = 5 * time.Second

// NotifyRestored sends r to an agent, with retries, and returns how far the guest's clock was moved.
func (a *Agents) NotifyRestored(ctx context.Context, at string, r agent.Restored) (time.Duration, error) {
	for {
		step, err := a.notifyRestoredOnce(ctx, at, r)
		switch {
		case err == nil:
			return step, nil
		case errors.Is(err, unix.ENOENT), errors.As(err, new(agent.Error)):
			return 0, err
		}
		select {
		case <-ctx.Done():
			return 0, err
		case <-time.After(AgentRetry):
		}
	}
}

func (a *Agents) notifyRestoredOnce(ctx context.Context, at string, r agent.Restored) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, AgentCallTimeout)
	defer cancel()
	// The handshake may be slow, so complete it before reading the clock.
	if err := a.Ping(ctx, at); err != nil {
		return 0, err
	}
	r.Seed = make([]byte, SeedSize)
	if _, err := rand.Read(r.Seed); err != nil {
		return 0, err
	}
	r.UnixNS = time.Now().UnixNano()
	var step time.Duration
	err := a.WithConn(ctx, at, func(c *agent.Client) (err error) {
		step, err = c.SetRestored(ctx, r)
		return err
	})
	return step, err
}
