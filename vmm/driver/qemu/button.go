package qemu

import (
	"context"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
)

// pressButton presses the power button, and schedules another press if the guest may be booting.
func (s *Session) pressButton(ctx context.Context, c *qmp.Client) error {
	if s.mayBeBooting() {
		trySignal(s.pressed)
	}
	return c.Powerdown(ctx)
}

func (s *Session) mayBeBooting() bool { return time.Now().Before(s.dir.BootDeadline(driver.QMPSocket)) }
