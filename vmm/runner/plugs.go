package runner

import (
	"fmt"
	"io/fs"
	"os"
)

const tunDevice = "/dev/net/tun"

// checkNetworking returns an error if this host can't attach VMs to networks.
func (h *Host) checkNetworking() error {
	if err := h.links.Able(); err != nil {
		return err
	}
	st, err := os.Stat(tunDevice)
	if err != nil {
		return err
	}
	return checkTunMode(st.Mode(), h.users != nil)
}

// checkTunMode returns an error if hypervisors with their own users cannot open /dev/net/tun, which
// they need even for existing taps. Without udev, only the device's owner has access.
func checkTunMode(mode fs.FileMode, users bool) error {
	if users && mode.Perm()&0o006 != 0o006 {
		return fmt.Errorf("VMs run as other users on this host (--vm-users), which can't open %s (mode %04o): run 'chmod 0666 %s', as udev does, and restart the daemon", tunDevice, mode.Perm(), tunDevice)
	}
	return nil
}
