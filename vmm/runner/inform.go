package runner

import (
	"context"
	"crypto/rand"
	"errors"
	"path/filepath"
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
	// resyncTimeout is how long a resync waits for the agent.
	resyncTimeout = 30 * time.Second
	agentRetry    = 200 * time.Millisecond
	seedSize      = 64
)

// agentCallTimeout limits one request to the agent.
var agentCallTimeout = 5 * time.Second

// resyncAfterPause schedules a resync, because the guest's clock stopped during the pause.
func (v *vm) resyncAfterPause() {
	if v.rec.Untold == "" && v.rec.Name != "" {
		v.rec.Untold = v.rec.Name
		v.saveRecord()
	}
	v.resyncGuest()
}

// resyncGuest starts a pending resync in the background, if the guest is running.
func (v *vm) resyncGuest() {
	if v.rec.Untold == "" || v.resyncing || !v.ready || v.paused {
		return
	}
	v.resyncing = true
	told, i := v.rec.Untold, v.rec.Instance
	v.h.workers.Go(func() {
		ctx, cancel := context.WithTimeout(v.h.ctx, resyncTimeout)
		defer cancel()
		step, err := v.h.agents.notifyRestored(ctx, filepath.Join(v.paths.run, agentSocket), agent.Restored{Name: told, UID: i.UID, Attempt: uint64(i.Attempt)})
		if v.h.ctx.Err() != nil {
			return // the next daemon repeats the resync
		}
		v.q.push(func() {
			v.resyncing = false
			switch {
			case v.rec == nil || v.rec.Untold == "":
				return
			case v.rec.Instance != i:
				v.resyncGuest() // a newer instance needs its own resync
				return
			case err != nil:
				v.h.cfg.Log.Warn("failed to set the clock of a paused or restored guest, and to seed its random numbers", "vm", i, "err", err)
				if v.rec.Warm {
					v.forgetBoot() // the next warm start could not be resynced either
				}
			default:
				v.h.cfg.Log.Info("set the clock of a paused or restored guest", "vm", i, "step", step)
			}
			v.rec.Untold = ""
			v.saveRecord()
		})
	})
}

// notifyRestored sends r to an agent, with retries, and returns how far the guest's clock was moved.
func (a *agents) notifyRestored(ctx context.Context, at string, r agent.Restored) (time.Duration, error) {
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
		case <-time.After(agentRetry):
		}
	}
}

func (a *agents) notifyRestoredOnce(ctx context.Context, at string, r agent.Restored) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, agentCallTimeout)
	defer cancel()
	// The handshake may be slow, so complete it before reading the clock.
	if err := a.ping(ctx, at); err != nil {
		return 0, err
	}
	r.Seed = make([]byte, seedSize)
	if _, err := rand.Read(r.Seed); err != nil {
		return 0, err
	}
	r.UnixNS = time.Now().UnixNano()
	var step time.Duration
	err := a.withConn(ctx, at, func(c *agent.Client) (err error) {
		step, err = c.SetRestored(ctx, r)
		return err
	})
	return step, err
}
