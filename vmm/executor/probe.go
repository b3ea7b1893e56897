package executor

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
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/network/userspace"
)

// A probe runs one health check, outside the VM's queue. A failure is reported as unknown if the
// host may have caused it:
//   - The probe could not start.
//   - The daemon stalled for more than a quarter of the timeout.
//   - The host paused the guest to save its memory, or the VM was suspended.
//   - The guest may still boot, and has not started the command of the check.

// startProbe executes a Probe action in the background, unless the host is closed.
func (h *Host) startProbe(a vmm.Action) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if !h.closed {
		h.workers.Go(func() { h.runProbe(a) })
	}
}

// runProbe executes a Probe action and reports the result.
func (h *Host) runProbe(action vmm.Action) {
	uid := action.Instance.UID
	if action.Inspect {
		h.sendObservation(vmm.Observed{Done: []vmm.Done{h.inspect(action)}})
		return
	}

	timeout := action.Health.GetTimeout().AsDuration()
	ctx, cancel := context.WithTimeout(h.ctx, timeout)
	defer cancel()

	meter := newStallMeter()
	begin := time.Now()
	err := h.agents.CheckHealth(ctx, action.Health, h.paths.runOf(uid), action.Container, h.dialGuest)
	stall := meter.stopAndMeasure()
	if h.ctx.Err() != nil {
		return // the host is closing
	}

	// A healthy replica gets clients at once, so the router needs its sockets first.
	if err == nil && h.router.Publishers(uid)[action.Container] == router.NoListener {
		_, _ = h.listSockets(h.ctx, uid, action.Container) // watchSockets repeats it
	}

	done := vmm.Done{Action: action.ID, UID: uid}
	if err != nil {
		done.Err = err.Error()
		if errors.Is(err, context.DeadlineExceeded) || errors.Is(err, syscall.ETIMEDOUT) {
			done.Err = fmt.Sprintf("no answer within %s", timeout)
		}

		couldNotStart := guestconn.CausedByHost(err) || errors.Is(err, userspace.ErrNoRouter)
		wasDelayedByHost := stall > timeout/4 || h.wasPausedSince(uid, begin) || h.wasSuspendedSince(uid, begin)
		mayStillBoot := action.MayBoot && errors.Is(err, guestconn.ErrNoCommand)
		done.Unknown = couldNotStart || wasDelayedByHost || mayStillBoot
	}
	h.sendObservation(vmm.Observed{Done: []vmm.Done{done}})
}

// dialGuest connects to an address of a guest. Without root, only the router reaches those of routed networks.
func (h *Host) dialGuest(ctx context.Context, network, address string) (net.Conn, error) {
	if h.networkMode == modeRootless {
		if to, err := netip.ParseAddrPort(address); err == nil && h.router.HasVMAt(to.Addr()) {
			return userspace.Dial(ctx, h.paths.routerDir(), to)
		}
	}
	return new(net.Dialer).DialContext(ctx, network, address)
}

// wasPausedSince reports whether a guest was paused to save its memory at any time after since.
func (h *Host) wasPausedSince(uid string, since time.Time) bool {
	v := h.findVM(uid)
	return v != nil && v.savePause.pausedSince(since)
}

// pauseTracker tracks when a guest was paused to save its memory. Such a pause is not reported to the
// VM manager.
type pauseTracker struct {
	mu        sync.Mutex
	active    bool
	changedAt time.Time
}

func (s *pauseTracker) setPaused(isPaused bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.active = isPaused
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
	meter := &stallMeter{done: make(chan struct{}), longestStall: make(chan time.Duration, 1)}
	go meter.run()
	return meter
}

// run takes samples until the measurement ends. A stall is the time by which a sample is late.
func (m *stallMeter) run() {
	ticker := time.NewTicker(stallSampleInterval)
	defer ticker.Stop()

	var longest time.Duration
	lastSample := time.Now()
	for isDone := false; !isDone; {
		select {
		case <-ticker.C:
		case <-m.done:
			isDone = true
		}

		now := time.Now()
		longest = max(longest, now.Sub(lastSample)-stallSampleInterval)
		lastSample = now
	}
	m.longestStall <- longest
}

// stopAndMeasure ends the measurement, and returns the longest stall.
func (m *stallMeter) stopAndMeasure() time.Duration {
	close(m.done)
	return <-m.longestStall
}
