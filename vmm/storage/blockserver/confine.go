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

	if hasGuest := opts.Disk != ""; hasGuest {
		if err := confine.EndWithParent(parent); err != nil {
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

// changeUser changes to a user. If that is nil, root changes to nobody.
func changeUser(user *shim.User) error {
	if user != nil {
		return confine.ChangeUser(int(user.UID), int(user.GID))
	}
	confine.LeaveRoot()
	return nil
}
