package qemu

import (
	"context"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// RequestStop presses the guest's power button through QMP. It first resumes a paused guest, which could not react.
func (s *Session) RequestStop(ctx context.Context, _ *shimclient.Shim) error {
	s.mu.Lock()
	s.stopping = true
	s.mu.Unlock()

	return s.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		state, err := control{c}.QueryState(ctx)
		if err == nil && isPaused(state) {
			if err := s.resumeIfAllowed(ctx, c); err != nil {
				return err
			}
		}
		return s.pressButton(ctx, c)
	})
}

// pressButton presses the power button, and schedules another press if the guest may be booting.
func (s *Session) pressButton(ctx context.Context, c *qmp.Client) error {
	if s.mayBeBooting() {
		trySignal(s.pressed)
	}
	return c.Powerdown(ctx)
}

// pressButtonAgain repeats a press that a booting guest may have missed.
func (s *Session) pressButtonAgain(ctx context.Context, c *qmp.Client) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	_ = s.pressButton(ctx, c) // a failed press is also repeated
}

func (s *Session) mayBeBooting() bool { return time.Now().Before(s.dir.BootDeadline(driver.QMPSocket)) }
