package shimproc

import (
	"encoding/json"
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
	var s ShareMount
	if len(args) < 3 || json.Unmarshal([]byte(args[0]), &s) != nil || args[1] != "--" {
		return printFailure(shim.CodeUsage, usage)
	}
	server := args[2:]

	var err error
	switch {
	case s.Owner == nil:
		if err = unshareMounts(); err == nil {
			err = errors.Join(s.mount(), s.listen())
		}
	case s.Socket != "": // runAsOwner repeats the step without a socket, which is the next case
		if err = s.listen(); err == nil {
			err = s.runAsOwner(server)
		}
		if err == nil {
			return 0
		}
	default:
		err = s.mountAsOwner()
	}
	if err != nil {
		return printFailure(shim.CodeTrouble, fmt.Sprintf("blixard: share %s: %v\n", s.Source, err))
	}

	err = unix.Exec(server[0], server, os.Environ())
	return printFailure(shim.CodeExec, fmt.Sprintf("blixard: share %s: %s: %v\n", s.Source, server[0], err))
}

// ShareMount describes a directory that a server, such as virtiofsd, shares with a hypervisor.
type ShareMount struct {
	// Source is mounted at At, where only the server sees it.
	Source, At string
	Socket     string
	ReadOnly   bool
	// Client is the user of the hypervisor; nil: the daemon's.
	Client *shim.User `json:",omitempty"`
	// Owner is the user whose rights the server has; nil: root's, without limits. With an owner, At is
	// UserShareDir or a name in it, and Source may be a file.
	Owner *shim.User `json:",omitempty"`
}

// Step returns the step that runs the server.
func (s ShareMount) Step(server ...string) []string {
	text, _ := json.Marshal(s) // strings and numbers
	return append([]string{shim.Self, shareFlag, string(text), "--"}, server...)
}

func (s ShareMount) mount() error {
	source, err := unix.Openat2(unix.AT_FDCWD, s.Source, &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS})
	if err != nil {
		return os.NewSyscallError("open it without following symbolic links", err)
	}
	defer unix.Close(source)
	if s.Owner != nil {
		if err := createMountPoint(source, s.At); err != nil {
			return err
		}
	}

	attr := uint64(unix.MOUNT_ATTR_NODEV | unix.MOUNT_ATTR_NOSUID)
	if s.ReadOnly {
		attr |= unix.MOUNT_ATTR_RDONLY
	}
	return bindMount(source, s.At, attr, unix.AT_RECURSIVE)
}

func (s ShareMount) listen() error {
	if len(s.Socket)+1 >= len(unix.RawSockaddrUnix{}.Path) {
		return fmt.Errorf("%s is too long for a socket", s.Socket)
	}
	if err := unix.Unlink(s.Socket); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		return err
	}

	// The socket gets its final name only when it accepts connections.
	fresh := s.Socket + "~"
	if err := unix.Unlink(fresh); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	mask := unix.Umask(0o177)
	err = unix.Bind(fd, &unix.SockaddrUnix{Name: fresh})
	unix.Umask(mask)
	if err == nil && s.Client != nil {
		err = unix.Lchown(fresh, int(s.Client.UID), int(s.Client.GID))
	}
	if err == nil {
		err = unix.Listen(fd, 1)
	}
	if err == nil {
		err = unix.Rename(fresh, s.Socket)
	}
	if err != nil {
		return os.NewSyscallError("listen on "+s.Socket, err)
	}

	if fd == shareFD {
		return nil
	}
	return os.NewSyscallError("dup3", unix.Dup3(fd, shareFD, 0))
}
