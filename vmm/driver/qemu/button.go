package qemu

import (
	"context"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// RequestStop presses the guest's power button through QMP. It first resumes a paused guest, which could not react.
func (mon *Monitor) RequestStop(ctx context.Context, _ *shimclient.Shim) error {
	mon.mu.Lock()
	mon.stopping = true
	mon.mu.Unlock()

	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		state, err := control{c}.QueryState(ctx)
		if err == nil && isPaused(state) {
			if err := mon.resumeIfAllowed(ctx, c); err != nil {
				return err
			}
		}
		return mon.pressButton(ctx, c)
	})
}

// pressButton presses the power button, and schedules another press if the guest may be booting.
func (mon *Monitor) pressButton(ctx context.Context, c *qmp.Client) error {
	if mon.mayBeBooting() {
		trySignal(mon.pressed)
	}
	return c.Powerdown(ctx)
}

// pressButtonAgain repeats a press that a booting guest may have missed.
func (mon *Monitor) pressButtonAgain(ctx context.Context, c *qmp.Client) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	_ = mon.pressButton(ctx, c) // a failed press is also repeated
}

func (mon *Monitor) mayBeBooting() bool {
	return time.Now().Before(mon.dir.BootDeadline(driver.QMPSocket))
}
