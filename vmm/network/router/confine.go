package router

import (
	"fmt"
	"net"
	"os"

	"github.com/landlock-lsm/go-landlock/landlock"
	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/confine"
)

// UserID is the user and the group of a router whose daemon is root. The default users of VMs begin after it.
const UserID = 1899999999

const (
	tunDevice       = "/dev/net/tun"
	networkSettings = "/proc/sys/net"
)

// dropRights leaves this process what it needs to carry packets. It runs before the first table, and so before the first packet.
func dropRights(env Env) error {
	capabilities := []int{unix.CAP_NET_BIND_SERVICE}
	if env.Mode == logv1.NetworkMode_NETWORK_MODE_ROOT {
		capabilities = append(capabilities, unix.CAP_NET_ADMIN, unix.CAP_NET_RAW)
	}

	// The resolver of the C library would load modules, and connect to Unix sockets.
	net.DefaultResolver.PreferGo = true

	// Root without capabilities would still own the daemon's keys.
	if err := leaveRoot(env.Mode); err != nil {
		env.Log.Warn("the router keeps the user root, so only Landlock closes the files of the host", "error", err)
	}
	if err := confine.DropPrivileges(capabilities...); err != nil {
		return err
	}
	if err := limitFiles(env.Mode); err != nil {
		return err
	}
	return confine.Networking().Install()
}

// leaveRoot changes to UserID if the process is root. That fails in a container that lacks the id.
func leaveRoot(mode logv1.NetworkMode) error {
	if os.Geteuid() != 0 {
		return nil
	}

	const openToAll = 0o006
	device, err := os.Stat(tunDevice)
	isClosed := err == nil && device.Mode()&openToAll != openToAll
	if isClosed && mode == logv1.NetworkMode_NETWORK_MODE_ROOT {
		return fmt.Errorf("%s has the mode %#o instead of the usual 0666", tunDevice, device.Mode().Perm())
	}
	return confine.ChangeUser(UserID, UserID)
}

// limitFiles leaves the router only the files of the network.
func limitFiles(mode logv1.NetworkMode) error {
	// A rule belongs to an inode, and procfs replaces the inodes that nobody holds. So this descriptor stays open.
	_, _ = unix.Open(networkSettings, unix.O_PATH|unix.O_CLOEXEC, 0)

	rules := []landlock.Rule{landlock.RODirs(networkSettings).IgnoreIfMissing()}
	if mode == logv1.NetworkMode_NETWORK_MODE_ROOT {
		rules = append(rules, landlock.RWFiles(networkSettings, tunDevice).WithIoctlDev())
	}
	return confine.LimitFiles(rules...)
}
