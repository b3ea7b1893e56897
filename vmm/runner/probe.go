package runner

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"path/filepath"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/blixard/blixard/core"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// A probe runs one health check, outside the VM's queue. A failure is reported as unknown if the
// host may have caused it:
//   - The probe could not start.
//   - The daemon stalled for more than a quarter of the timeout.
//   - The host paused the guest to save its memory.

// runProbe executes a Probe action and reports the result.
func (h *Host) runProbe(a vmm.Action) {
	timeout := time.Duration(a.Health.GetTimeoutMs()) * time.Millisecond
	ctx, cancel := context.WithTimeout(h.ctx, timeout)
	defer cancel()
	pulse, begun := newPulse(), time.Now()
	err := h.agents.checkHealth(ctx, a.Health, filepath.Join(h.paths.runOf(a.Instance.UID), agentSocket))
	stood := pulse.stopAndMeasure()
	if h.ctx.Err() != nil {
		return // the host is closing
	}
	d := vmm.Done{Action: a.ID, UID: a.Instance.UID}
	if err != nil {
		if d.Err = err.Error(); errors.Is(err, context.DeadlineExceeded) || errors.Is(err, syscall.ETIMEDOUT) {
			d.Err = fmt.Sprintf("no answer within %s", timeout)
		}
		d.Unknown = causedByHost(err) || stood > timeout/4 || h.wasPausedSince(a.Instance.UID, begun)
	}
	h.sendObservation(core.Observed{Done: []vmm.Done{d}})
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
	s.active, s.changedAt = now, time.Now()
}

func (s *pauseTracker) pausedSince(t time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.active || s.changedAt.After(t)
}

// checkHealth runs one agent, TCP or HTTP check, and returns nil if the guest is healthy.
func (a *agents) checkHealth(ctx context.Context, h *logv1.Health, agentAt string) error {
	switch p := h.GetProbe().(type) {
	case *logv1.Health_Agent:
		return a.ping(ctx, agentAt)
	case *logv1.Health_Tcp:
		c, err := dialTCP(ctx, p.Tcp.Host, p.Tcp.Port)
		if err == nil {
			c.Close()
		}
		return err
	case *logv1.Health_Http:
		return probeHTTP(ctx, p.Http)
	}
	return fmt.Errorf("this version does not support the probe %T: %w", h.GetProbe(), errHostSide)
}

func dialTCP(ctx context.Context, host string, port uint32) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, "tcp", net.JoinHostPort(host, strconv.FormatUint(uint64(port), 10)))
}

// preferContextError returns ctx's error if ctx has ended, and otherwise err.
func preferContextError(ctx context.Context, err error) error {
	if ctx.Err() != nil {
		return ctx.Err()
	}
	return err
}

func probeHTTP(ctx context.Context, p *logv1.HTTPProbe) error {
	url := "http://" + net.JoinHostPort(p.Host, strconv.FormatUint(uint64(p.Port), 10)) + p.Path
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return fmt.Errorf("%w: %w", err, errHostSide)
	}
	req.Header.Set("User-Agent", "blixard-probe")
	client := http.Client{
		Transport:     &http.Transport{DisableKeepAlives: true}, // and no proxy
		CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
	}
	r, err := client.Do(req)
	if err != nil {
		return preferContextError(ctx, err)
	}
	r.Body.Close()
	if want := int(p.Status); want != 0 && r.StatusCode != want || want == 0 && (r.StatusCode < 200 || r.StatusCode >= 400) {
		return fmt.Errorf("GET %s returned %s", url, r.Status)
	}
	return nil
}

// errHostSide marks a failure of this host, not of the guest.
var errHostSide = errors.New("the probe could not run")

// causedByHost reports whether a probe failed on this host, before it reached the guest.
func causedByHost(err error) bool {
	for _, e := range []error{
		errHostSide, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM, syscall.ENOBUFS, syscall.EADDRNOTAVAIL, syscall.ENETUNREACH,
		syscall.EACCES, syscall.EPERM, syscall.ENOENT, syscall.EAGAIN,
	} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// pulse measures how long the daemon stalls, because it is stopped, gets no CPU or the machine
// sleeps.
type pulse struct {
	done         chan struct{}
	longestStall chan time.Duration
}

const pulseInterval = 20 * time.Millisecond

func newPulse() *pulse {
	p := &pulse{make(chan struct{}), make(chan time.Duration, 1)}
	go func() {
		t := time.NewTicker(pulseInterval)
		defer t.Stop()
		most, last := time.Duration(0), time.Now()
		for {
			ended := false
			select {
			case <-t.C:
			case <-p.done:
				ended = true
			}
			now := time.Now()
			most, last = max(most, now.Sub(last)-pulseInterval), now
			if ended {
				p.longestStall <- most
				return
			}
		}
	}()
	return p
}

// stopAndMeasure ends the measurement, and returns the longest stall.
func (p *pulse) stopAndMeasure() time.Duration {
	close(p.done)
	return <-p.longestStall
}
