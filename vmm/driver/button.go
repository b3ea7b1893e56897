package driver

import (
	"os"
	"path/filepath"
	"time"
)

// ButtonRetry is the interval at which the power button is pressed again while a guest may be
// booting. A press is lost until the guest has loaded its driver, and the stop would then take the
// whole grace period. Extra presses do not disturb a shutdown.
const ButtonRetry = time.Second

// bootWindow is how long a guest may be booting.
const bootWindow = time.Minute

// BootDeadline returns the time until which a guest may be booting, or zero if that is unknown. The
// hypervisor has created the socket with that name when it started.
func (d Dir) BootDeadline(socket string) time.Time {
	info, err := os.Stat(filepath.Join(d.Run, socket))
	if err != nil {
		return time.Time{}
	}

	started := info.ModTime()
	if started.After(time.Now()) { // the host's clock was set back
		return time.Time{}
	}
	return started.Add(bootWindow)
}
