package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/vmm/guest/agent"
)

const (
	// pingTimeout is how long an agent may take to respond. After it, the guest counts as one without an agent.
	pingTimeout = 10 * time.Second
	// freezeTimeout includes the time in which the guest writes its cache.
	freezeTimeout = 2 * time.Minute
	// longCopyBytes is the size from which a copy during a pause is reported. A smaller one takes about as long as the pause itself.
	longCopyBytes = 16 << 20
)

// takeMoment fixes the content of all volumes, if possible while the guest's file systems are frozen.
func (c *capture) takeMoment(ctx context.Context) (*hostv1.CaptureMoment, error) {
	if c.Guest == nil {
		return &hostv1.CaptureMoment{}, c.fixAll(ctx)
	}
	if c.Guest.IsPaused {
		return &hostv1.CaptureMoment{WhyNotFrozen: "the VM is paused"}, c.fixAll(ctx)
	}

	// If the agent has called fix, the second call only returns that result.
	moment := &hostv1.CaptureMoment{}
	fix := sync.OnceValue(func() error {
		begin := time.Now()
		defer func() { moment.PausedMs = uint32(time.Since(begin).Milliseconds()) }()
		if c.needsPause() {
			return c.Guest.WhilePaused(ctx, c.fixAll)
		}
		if slices.ContainsFunc(c.views, hasShareToTake) {
			return c.fixAllPausedIfPossible(ctx)
		}
		return c.fixAll(ctx)
	})
	if err := c.Guest.whileFrozen(ctx, fix); err != nil {
		moment.WhyNotFrozen = strings.ToValidUTF8(fmt.Sprintf("%.200s", err), "?") // the text may come from the guest
	}
	if err := fix(); err != nil {
		return nil, err
	}

	moment.WhyLongPause = c.whyLongPause
	return moment, nil
}

// fixAllPausedIfPossible is for a guest that needs a pause only for its shares. Not each hypervisor can pause, and that must not
// cost the disks. The copy of a share notices a write.
func (c *capture) fixAllPausedIfPossible(ctx context.Context) error {
	var wasPaused atomic.Bool
	err := c.Guest.WhilePaused(ctx, func(ctx context.Context) error {
		wasPaused.Store(true)
		return c.fixAll(ctx)
	})
	if err == nil || wasPaused.Load() || ctx.Err() != nil {
		return err
	}
	return c.fixAll(ctx)
}

// needsPause reports whether the volumes have no common moment while the guest runs. QEMU fixes all its disks at once,
// and so do block servers.
func (c *capture) needsPause() bool {
	for _, view := range c.views {
		_, isShare := view.(*shareView)
		if _, needsPause := view.(pausedView); needsPause && !isShare {
			return true
		}
	}
	return c.hypervisor != nil && len(c.served) > 0
}

// fixAll makes the present the moment of all views.
func (c *capture) fixAll(ctx context.Context) error {
	if c.hypervisor != nil {
		if err := c.hypervisor.Take(ctx); err != nil {
			return err
		}
	}
	for i, view := range c.views {
		if paused, needsPause := view.(pausedView); needsPause {
			if err := c.take(ctx, c.Volumes[i], paused); err != nil {
				return c.Volumes[i].wrap(err)
			}
		}
	}

	// Block servers come last, because each holds back the guest's writes until its first check, and only briefly.
	for i, view := range c.views {
		if served, isServed := view.(*servedView); isServed {
			if err := served.hold(); err != nil {
				return c.Volumes[i].wrap(err)
			}
		}
	}
	for _, served := range c.served {
		if err := served.Check(); err != nil {
			return err
		}
	}
	return nil
}

// take takes one view, and explains a long copy.
func (c *capture) take(ctx context.Context, volume Volume, view pausedView) error {
	copied, err := view.take(ctx)
	if errors.Is(err, syscall.ENOSPC) {
		return fmt.Errorf("%w; %s", err, view.remedy())
	}

	if copied >= longCopyBytes && c.whyLongPause == "" {
		what := "the disk " + volume.Disk
		if volume.FindShare != nil {
			what = fmt.Sprintf("the share %.300s", volume.Path)
		}
		c.whyLongPause = fmt.Sprintf("the VM was paused while its host copied %d MiB of %s; %s", copied>>20, what, view.remedy())
	}
	return err
}

// whileFrozen calls do while the file systems are frozen, or else returns why they were not. A plain process has none,
// so do is not called for it.
func (g *Guest) whileFrozen(ctx context.Context, do func() error) error {
	if g.WithAgent == nil {
		return nil
	}
	if !g.hasAgent(ctx) {
		return errors.New("the guest has no agent that responds")
	}

	ctx, cancel := context.WithTimeout(ctx, freezeTimeout)
	defer cancel()
	return g.WithAgent(ctx, func(client *agent.Client) error { return client.WhileFrozen(ctx, do) })
}

// hasAgent reports whether the guest's agent responds within pingTimeout.
func (g *Guest) hasAgent(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, pingTimeout)
	defer cancel()

	ping := func(client *agent.Client) error { return client.Ping(ctx) }
	if err := g.WithAgent(ctx, ping); err == nil {
		return true
	}

	// The first connection may have led to an earlier agent.
	return g.WithAgent(ctx, ping) == nil
}
