package blockserver

import (
	"net"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/confine"
	"github.com/blixard/blixard/vmm/shim"
)

// dropRights gives up the rights that a block server does not need, after it has created its sockets.
func dropRights(opts options) error {
	parent := os.Getppid()
	if err := changeUser(opts.User); err != nil {
		return err
	}
	if err := confine.DropPrivileges(); err != nil {
		return err
	}

	// The change of the user has cleared the signal that ends a step with its VM. A parent that has ended in between
	// has sent no signal.
	if hasGuest := opts.Disk != ""; hasGuest {
		err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)
		if err != nil || os.Getppid() != parent {
			return errVMEnded
		}
	}

	if opts.IsMirror {
		return confine.OpenDescriptors().Install()
	}

	// A session resolves names and connects to other hosts.
	net.DefaultResolver.PreferGo = true
	if err := confine.LimitFiles(); err != nil {
		return err
	}
	return confine.Networking(unix.SYS_PREADV2, unix.SYS_FSYNC, unix.SYS_FLOCK).Install()
}

// overflowID is the user and group of a block server of root that has no user of a VM.
const overflowID = 65534

// changeUser changes to a user. If that is nil, root changes to overflowID.
func changeUser(user *shim.User) error {
	if user != nil {
		return confine.ChangeUser(int(user.UID), int(user.GID))
	}
	if os.Geteuid() == 0 {
		_ = confine.ChangeUser(overflowID, overflowID) // fails in a container that has only one user
	}
	return nil
}
