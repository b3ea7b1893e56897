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

// A guest that goes on from a snapshot's memory does not know it. Its clock stands at
// the moment of the snapshot, and what it draws by chance every other guest draws that
// came of it. So it is told, as soon as it runs: the time, a seed, and who it is. It
// is told beside the VM's queue, once or more often, and where no agent is in it, not.
// A guest that was paused is told the same, for its clock's sake.

const (
	// informPatience is how long an agent is waited for.
	informPatience = 30 * time.Second
	informAgain    = 200 * time.Millisecond
	seedSize       = 64
)

// informOnce is how long one answer is waited for.
var informOnce = 5 * time.Second

// goesOnLate has a guest told that it was paused: its clock is late by as long.
func (v *vm) goesOnLate() {
	if v.rec.Untold == "" && v.rec.Name != "" {
		v.rec.Untold = v.rec.Name
		v.note()
	}
	v.inform()
}

// inform has a guest told that was restored, once it is seen to run, unless it has been.
func (v *vm) inform() {
	if v.rec.Untold == "" || v.telling || !v.ready || v.paused {
		return
	}
	v.telling = true
	told, i := v.rec.Untold, v.rec.Instance
	v.h.wait.Go(func() {
		ctx, cancel := context.WithTimeout(v.h.ctx, informPatience)
		defer cancel()
		step, err := v.h.agents.restored(ctx, filepath.Join(v.at.run, agentSocket), agent.Restored{Name: told, UID: i.UID, Attempt: uint64(i.Attempt)})
		if v.h.ctx.Err() != nil {
			return // the next daemon tells it
		}
		v.q.put(func() {
			v.telling = false
			switch {
			case v.rec == nil || v.rec.Untold == "":
				return
			case v.rec.Instance != i:
				v.inform() // another, meanwhile
				return
			case err != nil:
				v.h.cfg.Log.Warn("failed to set the clock of a paused or restored guest, and to seed its random numbers", "vm", i, "err", err)
				if v.rec.Warm {
					v.forgetBoot() // nor would it be the next time
				}
			default:
				v.h.cfg.Log.Info("set the clock of a paused or restored guest", "vm", i, "step", step)
			}
			v.rec.Untold = ""
			v.note()
		})
	})
}

// restored tells a guest that it was, and gives by how much its clock was moved.
func (a *agents) restored(ctx context.Context, at string, r agent.Restored) (time.Duration, error) {
	for {
		step, err := a.tellRestored(ctx, at, r)
		switch {
		case err == nil:
			return step, nil
		case errors.Is(err, unix.ENOENT), errors.As(err, new(agent.Error)):
			return 0, err
		}
		select {
		case <-ctx.Done():
			return 0, err
		case <-time.After(informAgain):
		}
	}
}

func (a *agents) tellRestored(ctx context.Context, at string, r agent.Restored) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, informOnce)
	defer cancel()
	// It may take a moment until an agent hears that somebody is there: the time is of
	// after that.
	if err := a.ping(ctx, at); err != nil {
		return 0, err
	}
	r.Seed = make([]byte, seedSize)
	if _, err := rand.Read(r.Seed); err != nil {
		return 0, err
	}
	r.UnixNS = time.Now().UnixNano()
	var step time.Duration
	err := a.use(ctx, at, func(c *agent.Client) (err error) {
		step, err = c.SetRestored(ctx, r)
		return err
	})
	return step, err
}
