package shimproc

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

const shareFlag = "-share"

// shareFD is the listening socket's descriptor, of the server's too.
const shareFD = 3

// shareMain prepares a shared directory and a socket, and executes the server after --.
//
// The directory is mounted in a private mount namespace. Symbolic links in its path are rejected,
// because a guest could have created them. The kernel enforces read-only access, so the server need
// not be trusted.
//
// The listening socket is descriptor 3 of the server. Only the hypervisor's user can connect.
func shareMain(args []string) int {
	var s shareMount
	for len(args) > 1 && args[0] != "--" {
		switch args[0] {
		case "-source":
			s.source = args[1]
		case "-at":
			s.at = args[1]
		case "-socket":
			s.socket = args[1]
		case "-user":
			if s.user = parseUser(args[1]); s.user == nil {
				return printFailure(shim.CodeUsage, usage)
			}
		case "-access":
			s.readOnly = args[1] != "rw"
		default:
			return printFailure(shim.CodeUsage, usage)
		}
		args = args[2:]
	}
	if len(args) < 2 || args[0] != "--" {
		return printFailure(shim.CodeUsage, usage)
	}
	if err := errors.Join(s.mount(), s.listen()); err != nil {
		return printFailure(shim.CodeTrouble, fmt.Sprintf("blixard: share %s: %v\n", s.source, err))
	}
	err := unix.Exec(args[1], args[1:], os.Environ())
	return printFailure(shim.CodeExec, fmt.Sprintf("blixard: share %s: %s: %v\n", s.source, args[1], err))
}

type shareMount struct {
	source, at, socket string
	user               *shim.User // nil: ours
	readOnly           bool
}

func (s shareMount) mount() error {
	if err := unshareMounts(); err != nil {
		return err
	}
	dir, err := unix.Openat2(unix.AT_FDCWD, s.source, &unix.OpenHow{
		Flags: unix.O_PATH | unix.O_DIRECTORY | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS,
	})
	if err != nil {
		return os.NewSyscallError("open it without following symbolic links", err)
	}
	defer unix.Close(dir)
	attr := uint64(unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOSUID)
	if s.readOnly {
		attr |= unix.MOUNT_ATTR_RDONLY
	}
	return bindMount(dir, s.at, attr, unix.AT_RECURSIVE)
}

func (s shareMount) listen() error {
	if len(s.socket)+1 >= len(unix.RawSockaddrUnix{}.Path) {
		return fmt.Errorf("%s is too long for a socket", s.socket)
	}
	if err := unix.Unlink(s.socket); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	// The socket gets its final name only when it accepts connections.
	fresh := s.socket + "~"
	if err := unix.Unlink(fresh); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	mask := unix.Umask(0o177)
	err = unix.Bind(fd, &unix.SockaddrUnix{Name: fresh})
	unix.Umask(mask)
	if err == nil && s.user != nil {
		err = unix.Lchown(fresh, int(s.user.UID), int(s.user.GID))
	}
	if err == nil {
		err = unix.Listen(fd, 1)
	}
	if err == nil {
		err = unix.Rename(fresh, s.socket)
	}
	if err != nil {
		return os.NewSyscallError("listen on "+s.socket, err)
	}
	if fd == shareFD {
		return nil
	}
	return os.NewSyscallError("dup3", unix.Dup3(fd, shareFD, 0))
}

// ShareStep returns the step that serves a directory to a hypervisor that runs as user.
func ShareStep(source, at, socket string, readOnly bool, user *shim.User, server ...string) []string {
	access := "rw"
	if readOnly {
		access = "ro"
	}
	argv := []string{shim.Self, shareFlag, "-source", source, "-at", at, "-socket", socket, "-access", access}
	if user != nil {
		argv = append(argv, "-user", userArg(user))
	}
	return append(append(argv, "--"), server...)
}
