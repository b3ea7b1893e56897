package runner

import (
	"io/fs"
	"strings"
	"testing"
)

// The host detects an inaccessible /dev/net/tun before a VM that needs it is placed here.
func TestVMUsersRequireAccessToTun(t *testing.T) {
	t.Parallel()
	if err := checkTunMode(0o600, true); err == nil || !strings.Contains(err.Error(), "(mode 0600): run 'chmod 0666 /dev/net/tun") {
		t.Error(err)
	}
	if err := checkTunMode(0o660, true); err == nil {
		t.Error("a group is not everybody")
	}
	for mode, users := range map[uint32]bool{0o666: true, 0o600: false} {
		if err := checkTunMode(fs.FileMode(mode), users); err != nil {
			t.Errorf("%o, users %t: %v", mode, users, err)
		}
	}
}
