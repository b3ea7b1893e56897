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

// shareFD is the descriptor of the listening socket, which the server inherits.
const shareFD = 3

// shareMain prepares a shared directory and a socket, and executes the server after --.
//
// The directory is mounted in a private mount namespace. Symbolic links in its path are rejected,
// because a guest could have created them. The kernel enforces read-only access, so the server need
// not be trusted.
//
// The listening socket is descriptor 3 of the server. Only the hypervisor's user can connect.
func shareMain(args []string) int {
	var share ShareMount
	server, ok := parseWrapperArgs(args, &share)
	if !ok {
		return printFailure(shim.CodeUsage, usage)
	}
	fail := func(err error) int {
		return printFailure(shim.CodeTrouble, fmt.Sprintf("blixard: share %s: %v\n", share.Source, err))
	}

	switch {
	case share.Owner == nil:
		if err := share.prepareWithoutOwner(); err != nil {
			return fail(err)
		}
	case share.Socket != "":
		// A share with an owner takes two processes. This one listens, and its child is in the next case.
		if err := share.listen(); err != nil {
			return fail(err)
		}
		if err := share.runAsOwner(server); err != nil {
			return fail(err)
		}
		return 0
	default:
		if err := share.mountAsOwner(); err != nil {
			return fail(err)
		}
	}

	err := unix.Exec(server[0], server, os.Environ())
	return printFailure(shim.CodeExec, fmt.Sprintf("blixard: share %s: %s: %v\n", share.Source, server[0], err))
}

// ShareMount describes a directory that a server, such as virtiofsd, shares with a hypervisor.
type ShareMount struct {
	// Source is mounted at At, where only the server sees it.
	Source, At string
	Socket     string
	ReadOnly   bool
	// Client is the user of the hypervisor; nil: the daemon's.
	Client *shim.User `json:",omitempty"`
	// Owner is the user whose rights the server has; nil: root's. With an owner, At is
	// UserShareDir or a name in it, and Source may be a file.
	Owner *shim.User `json:",omitempty"`
}

// Step returns the step that runs the server.
func (s ShareMount) Step(server ...string) []string {
	text, _ := json.Marshal(s) // strings and numbers
	return append([]string{shim.Self, shareFlag, string(text), "--"}, server...)
}

// ShareOfStep returns the share of a result of [ShareMount.Step], and reports whether a step is one.
func ShareOfStep(step []string) (share ShareMount, isShare bool) {
	if len(step) < 2 || step[1] != shareFlag {
		return share, false
	}
	_, isShare = parseWrapperArgs(step[2:], &share)
	return share, isShare
}

// prepareWithoutOwner mounts the directory in a new mount namespace, listens, and filters the calls of the server.
func (s ShareMount) prepareWithoutOwner() error {
	if err := unshareMounts(); err != nil {
		return err
	}
	mountErr := s.mount()
	listenErr := s.listen()

	const keepIDs = false
	return errors.Join(mountErr, listenErr, filterShareCalls(keepIDs))
}

func (s ShareMount) mount() error {
	how := &unix.OpenHow{Flags: unix.O_PATH | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS}
	source, err := unix.Openat2(unix.AT_FDCWD, s.Source, how)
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
	return bindMount(source, s.At, attr, withSubmounts)
}

// listen creates the listening socket as shareFD.
func (s ShareMount) listen() error {
	// The socket gets its final name only when it accepts connections.
	temporary := s.Socket + "~"
	if len(temporary) >= len(unix.RawSockaddrUnix{}.Path) {
		return fmt.Errorf("%s is too long for a socket", s.Socket)
	}

	if err := unix.Unlink(s.Socket); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	fd, err := unix.Socket(unix.AF_UNIX, unix.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	if err := unix.Unlink(temporary); err != nil && !errors.Is(err, unix.ENOENT) {
		return err
	}
	if err := s.listenAndRename(fd, temporary); err != nil {
		return os.NewSyscallError("listen on "+s.Socket, err)
	}

	if fd == shareFD {
		return nil
	}
	return os.NewSyscallError("dup3", unix.Dup3(fd, shareFD, 0))
}

// listenAndRename makes a socket listen at a temporary path, for the client only, and then moves it to s.Socket.
func (s ShareMount) listenAndRename(fd int, temporary string) error {
	const backlog = 1

	if err := bindPrivate(fd, temporary); err != nil {
		return err
	}
	if s.Client != nil {
		if err := unix.Lchown(temporary, int(s.Client.UID), int(s.Client.GID)); err != nil {
			return err
		}
	}
	if err := unix.Listen(fd, backlog); err != nil {
		return err
	}
	return unix.Rename(temporary, s.Socket)
}
