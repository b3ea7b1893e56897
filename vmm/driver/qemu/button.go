package qemu

import (
	"context"
	"os"
	"path/filepath"
	"time"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qmp"
)

// buttonRetry is the interval at which the power button is pressed again while a guest may be
// booting. A press is lost until the guest has loaded its driver, and the stop would then take the
// whole grace period. Extra presses do not disturb a shutdown.
const buttonRetry = time.Second

// pressButton presses the power button, and schedules another press if the guest may be booting.
func (s *Session) pressButton(ctx context.Context, c *qmp.Client) error {
	if s.mayBeBooting() {
		trySignal(s.pressed)
	}
	return c.Powerdown(ctx)
}

func (s *Session) mayBeBooting() bool { return time.Now().Before(s.bootDeadline()) }

// bootDeadline returns QEMU's start time plus bootWindow, or zero if the start time is unknown.
func (s *Session) bootDeadline() (at time.Time) {
	st, err := os.Stat(filepath.Join(s.dir.Run, driver.QMPSocket)) // QEMU creates the socket when it starts
	if err == nil && !st.ModTime().After(time.Now()) {
		at = st.ModTime().Add(bootWindow)
	}
	return at
}
