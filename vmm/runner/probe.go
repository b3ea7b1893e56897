package runner

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/guest/guestconn"
	"github.com/blixard/blixard/vmm/network/userspace"
)

// A probe runs one health check, outside the VM's queue. A failure is reported as unknown if the
// host may have caused it:
//   - The probe could not start.
//   - The daemon stalled for more than a quarter of the timeout.
//   - The host paused the guest to save its memory.
//   - The guest may still boot, and has not started the command of the check.

// runProbe executes a Probe action and reports the result.
func (h *Host) runProbe(a vmm.Action) {
	if a.Inspect {
		h.sendObservation(vmm.Observed{Done: []vmm.Done{h.agents.Inspect(h.ctx, a, h.paths.runOf(a.Instance.UID))}})
		return
	}
	timeout := a.Health.GetTimeout().AsDuration()
	ctx, cancel := context.WithTimeout(h.ctx, timeout)
	defer cancel()
	meter := newStallMeter()
	start := time.Now()
	err := h.agents.CheckHealth(ctx, a.Health, h.paths.runOf(a.Instance.UID), h.dialGuest)
	stall := meter.stopAndMeasure()
	if h.ctx.Err() != nil {
		return // the host is closing
	}
	d := vmm.Done{Action: a.ID, UID: a.Instance.UID}
	if err != nil {
		d.Err = err.Error()
		if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, syscall.ETIMEDOUT) {
			d.Err = fmt.Sprintf("no answer within %s", timeout)
		}
		d.Unknown = guestconn.CausedByHost(err) || errors.Is(err, userspace.ErrNoRouter) || stall > timeout/4 || h.wasPausedSince(a.Instance.UID, start) ||
			a.MayBoot && errors.Is(err, guestconn.ErrNoCommand)
	}
	h.sendObservation(vmm.Observed{Done: []vmm.Done{d}})
}

// dialGuest connects to an address of a guest. Without root, only the router reaches those of routed networks.
func (h *Host) dialGuest(ctx context.Context, network, address string) (net.Conn, error) {
	if to, err := netip.ParseAddrPort(address); err == nil && h.networkMode == modeRootless && h.router.HasVMAt(to.Addr()) {
		return userspace.Dial(ctx, h.paths.routerDir(), to)
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

// wasPausedSince reports whether a guest was paused to save its memory at any time after since.
func (h *Host) wasPausedSince(uid string, since time.Time) bool {
	h.mu.Lock()
	v := h.vms[uid]
	h.mu.Unlock()
	return v != nil && v.savePause.pausedSince(since)
}

// pauseTracker tracks when a guest was paused to save its memory. Such a pause is not reported to the
// VM manager.
type pauseTracker struct {
	mu        sync.Mutex
	active    bool
	changedAt time.Time
}

func (s *pauseTracker) setPaused(now bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active = now
	s.changedAt = time.Now()
}

func (s *pauseTracker) pausedSince(t time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.active || s.changedAt.After(t)
}

// stallMeter measures how long the daemon stalls, because it is stopped, gets no CPU or the machine
// sleeps.
type stallMeter struct {
	done         chan struct{}
	longestStall chan time.Duration
}

const stallSampleInterval = 20 * time.Millisecond

func newStallMeter() *stallMeter {
	p := &stallMeter{make(chan struct{}), make(chan time.Duration, 1)}
	go func() {
		t := time.NewTicker(stallSampleInterval)
		defer t.Stop()
		limit := time.Duration(0)
		last := time.Now()
		for {
			ended := false
			select {
			case <-t.C:
			case <-p.done:
				ended = true
			}
			now := time.Now()
			limit = max(limit, now.Sub(last)-stallSampleInterval)
			last = now
			if ended {
				p.longestStall <- limit
				return
			}
		}
	}()
	return p
}

// stopAndMeasure ends the measurement, and returns the longest stall.
func (p *stallMeter) stopAndMeasure() time.Duration {
	close(p.done)
	return <-p.longestStall
}
