// Package confine takes rights away from a process that parses the bytes of guests or of other hosts.
//
// Such a process first opens what only the daemon's user can open. It then calls [DropPrivileges] and
// [Filter.Install], and only afterwards reads untrusted input. Linux keeps these rights for each thread, and one
// thread that kept them would be enough for an attacker. So both apply to all threads.
//
// The router and the block servers do that themselves. A [Job] does it for one call of a function.
package confine

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
	"kernel.org/pub/linux/libs/security/libcap/psx"
)

// ChangeUser changes the user and the group, and leaves all other groups. The capabilities stay permitted, so
// DropPrivileges must follow. After an error, the process may have given up some of its groups.
func ChangeUser(uid, gid int) error {
	if err := prctl(unix.PR_SET_KEEPCAPS, 1); err != nil {
		return err
	}

	// The user comes last, because only root may change groups.
	groupsErr := syscall.Setgroups(nil)
	gidErr := syscall.Setgid(gid)
	uidErr := syscall.Setuid(uid)
	if err := errors.Join(groupsErr, gidErr, uidErr); err != nil {
		return fmt.Errorf("change to the user %d: %w", uid, err)
	}
	return nil
}

// LeaveRoot changes a process of root to the user and group nobody. DropPrivileges must follow.
func LeaveRoot() {
	const nobody = 65534
	if os.Geteuid() == 0 {
		_ = ChangeUser(nobody, nobody) // fails in a container that has only one user
	}
}

// EndWithParent restores the signal that kills this process at the end of its parent, because a change of the user
// clears it. parent is the process id from before that change: a parent that has ended in between has sent no signal.
func EndWithParent(parent int) error {
	if err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0); err != nil {
		return os.NewSyscallError("prctl", err)
	}
	if os.Getppid() != parent {
		return errors.New("the parent process has ended")
	}
	return nil
}

// DropPrivileges permanently gives up all capabilities except the listed ones, which the process need not have.
func DropPrivileges(keep ...int) error {
	var wanted uint64
	for _, capability := range keep {
		wanted |= 1 << capability
	}
	permitted, err := permittedCapabilities()
	if err != nil {
		return err
	}

	if permitted&(1<<unix.CAP_SETPCAP) != 0 {
		// A change of the user has made the capabilities ineffective.
		if err := setCapabilities(permitted); err != nil {
			return err
		}
		if err := emptyBoundingSet(); err != nil {
			return err
		}
	}
	if err := setCapabilities(permitted & wanted); err != nil {
		return err
	}

	// Without the second setting, other processes of the user could read the keys, or take the descriptors.
	return errors.Join(prctl(unix.PR_SET_NO_NEW_PRIVS, 1), prctl(unix.PR_SET_DUMPABLE, 0))
}

func emptyBoundingSet() error {
	for capability := uintptr(0); ; capability++ {
		err := prctl(unix.PR_CAPBSET_DROP, capability)
		if errors.Is(err, unix.EINVAL) { // the kernel has no further capability
			return nil
		}
		if err != nil {
			return err
		}
	}
}

func permittedCapabilities() (uint64, error) {
	var halves [2]unix.CapUserData
	if err := unix.Capget(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &halves[0]); err != nil {
		return 0, os.NewSyscallError("capget", err)
	}
	return uint64(halves[1].Permitted)<<32 | uint64(halves[0].Permitted), nil
}

// setCapabilities sets the permitted and the effective capabilities, and clears the inheritable and the ambient ones.
func setCapabilities(mask uint64) error {
	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	halves := [2]unix.CapUserData{
		{Permitted: uint32(mask), Effective: uint32(mask)},
		{Permitted: uint32(mask >> 32), Effective: uint32(mask >> 32)},
	}
	if _, _, errno := psx.Syscall3(unix.SYS_CAPSET, uintptr(unsafe.Pointer(&header)), uintptr(unsafe.Pointer(&halves)), 0); errno != 0 {
		return os.NewSyscallError("capset", errno)
	}
	return nil
}

// prctl sets an option for all threads. Unlike syscall.AllThreadsSyscall, psx also works in a program with cgo.
func prctl(option, value uintptr) error {
	if _, _, errno := psx.Syscall6(unix.SYS_PRCTL, option, value, 0, 0, 0, 0); errno != 0 {
		return os.NewSyscallError("prctl", errno)
	}
	return nil
}
