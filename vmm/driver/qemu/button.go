package qemu

import (
	"context"

	"github.com/blixard/blixard/vmm/driver/qmp"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// RequestStop presses the guest's power button through QMP. It first resumes a paused guest, which could not react.
func (mon *Monitor) RequestStop(ctx context.Context, _ *shimclient.Shim) error {
	mon.mu.Lock()
	mon.stopping = true
	mon.mu.Unlock()
	trySignal(mon.pressed)

	return mon.withQMP(ctx, func(ctx context.Context, c *qmp.Client) error {
		state, err := control{c}.QueryState(ctx)
		if err == nil && isPaused(state) {
			if err := mon.resumeIfAllowed(ctx, c); err != nil {
				return err
			}
		}

		// microvm.nix adds a keyboard for these keys, which systemd also handles in emergency mode. They are not
		// repeated, because a kernel whose init does not handle them resets at once.
		if mon.dir.IsRunner() {
			if err := c.SendKeys(ctx, "ctrl", "alt", "delete"); err != nil {
				return err
			}
			_ = c.Powerdown(ctx) // the keys may already have ended QEMU, and otherwise a failed press is repeated
			return nil
		}
		return c.Powerdown(ctx)
	})
}

// pressButtonAgain repeats a press that a booting guest may have missed, and schedules the next one.
func (mon *Monitor) pressButtonAgain(ctx context.Context, c *qmp.Client) {
	ctx, cancel := context.WithTimeout(ctx, qmpTimeout)
	defer cancel()
	trySignal(mon.pressed)
	_ = c.Powerdown(ctx) // a failed press is also repeated
}

func (mon *Monitor) isStopping() bool {
	mon.mu.Lock()
	defer mon.mu.Unlock()
	return mon.stopping
}
