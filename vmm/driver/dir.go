package driver

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Dir holds the paths of an instance.
type Dir struct {
	Run     string // the run directory, on tmpfs: see package vmdir
	State   string // the VM's directory, on disk
	Console string // the console log
	// User is the hypervisor's user, or nil for the daemon's user.
	User *shim.User
}

// Sockets in Dir.Run. No name may be longer than that of the shim's socket.
const (
	QMPSocket     = "qmp"
	APISocket     = "api"
	ConsoleSocket = "con"
	AgentSocket   = "agent"
	// VsockSocket replaces AgentSocket for a guest with vsock. The guest's own connections arrive at vsock_PORT.
	VsockSocket = "vsock"

	// Live migration uses these sockets, and out.d0, out.d1 and so on for outgoing disks.
	OutgoingSocket = "out"
	IncomingSocket = "in"
	DiskSocket     = "disks"
)

// NetworkSocket returns the socket in Dir.Run for an interface of a VM on a host without root.
func NetworkSocket(index int) string { return fmt.Sprintf("net%d", index) }

// Files in Dir.Run.
const (
	// InputPipe replaces ConsoleSocket for a hypervisor that reads the console from its standard input.
	InputPipe = "input"
	// IdentityFile has the container.Identity of a guest from a template, until the guest has confirmed it.
	IdentityFile = "identity"
	// ExitLog has the data of container.ExitPort.
	ExitLog = "exit"
)

// Directories in Dir.Run.
const (
	// HypervisorDir is the only one that the hypervisor's user can write.
	HypervisorDir = "h"
	// WorkLink is a symlink to the working directory of a Nix hypervisor, which contains its sockets.
	WorkLink = "w"
)

// Files in Dir.State.
const (
	KernelFile  = "vmlinux" // the kernel, if it had to be unpacked
	ProgramFile = "initrd"  // the initrd with a container's configuration
	WorkDirName = "vm"      // see WorkDir
)

// WorkDir returns the working directory of a Nix runner or a plain program.
func (d Dir) WorkDir() string { return filepath.Join(d.State, WorkDirName) }

// HasDirectoryVolume reports whether WorkDir is a link to a volume.
func (d Dir) HasDirectoryVolume() (bool, error) {
	target, err := hostfs.LinkTarget(d.WorkDir())
	return target != "", err
}

// IsRunner reports whether a runner of microvm.nix has started the instance. Its hypervisor can reach no other
// directory than WorkDir, and writes its own output to the console.
func (d Dir) IsRunner() bool {
	_, err := os.Lstat(filepath.Join(d.Run, WorkLink))
	return err == nil
}

// SocketArg returns the path by which a running hypervisor reaches the socket at a path of the host.
func (d Dir) SocketArg(socket string) string {
	if d.IsRunner() {
		return filepath.Base(socket)
	}
	return socket
}

// SocketPath returns where a hypervisor that is about to start must create a socket.
func (d Dir) SocketPath(name string) string {
	if d.User == nil {
		return filepath.Join(d.Run, name)
	}
	return filepath.Join(d.Run, HypervisorDir, name)
}

// LiveSocketPath is SocketPath for a running hypervisor, and does not need d.User.
func (d Dir) LiveSocketPath(name string) string {
	if _, err := os.Lstat(filepath.Join(d.Run, HypervisorDir)); err == nil {
		return filepath.Join(d.Run, HypervisorDir, name)
	}
	return filepath.Join(d.Run, name)
}

// OutgoingPath returns the socket on which the daemon accepts the hypervisor's migration stream.
func (d Dir) OutgoingPath() string {
	if d.IsRunner() {
		return filepath.Join(d.Run, WorkLink, OutgoingSocket)
	}
	return filepath.Join(d.Run, OutgoingSocket)
}

// GrantSocket lets the hypervisor connect to a socket of the daemon.
func (d Dir) GrantSocket(socket string) error { return d.chownToHypervisor(socket, unix.S_IFSOCK) }

// GrantDir lets the hypervisor write to a directory of the daemon.
func (d Dir) GrantDir(dir string) error { return d.chownToHypervisor(dir, unix.S_IFDIR) }

// GrantFile lets the hypervisor open a file of the daemon.
func (d Dir) GrantFile(file string) error { return d.chownToHypervisor(file, unix.S_IFREG) }

// chownToHypervisor makes the running hypervisor's user the owner of path, which must have the given
// type, such as unix.S_IFSOCK.
func (d Dir) chownToHypervisor(path string, fileType uint32) error {
	// The hypervisor's user is the owner of its socket directory.
	socketDir, err := os.Stat(filepath.Join(d.Run, HypervisorDir))
	if errors.Is(err, os.ErrNotExist) {
		socketDir, err = os.Stat(filepath.Join(d.Run, WorkLink))
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil // the hypervisor runs as the daemon's user
	}
	if err != nil {
		return fmt.Errorf("find the user of the hypervisor: %w", err)
	}
	owner := socketDir.Sys().(*syscall.Stat_t)

	// The hypervisor may be able to replace path. So follow no symlink, and check and chown the same
	// descriptor.
	fd, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)

	var actual unix.Stat_t
	err = unix.Fstat(fd, &actual)
	if err != nil || actual.Mode&unix.S_IFMT != fileType {
		return fmt.Errorf("%s does not have the expected file type (%v)", path, err)
	}

	if err := unix.Fchownat(fd, "", int(owner.Uid), int(owner.Gid), unix.AT_EMPTY_PATH); err != nil {
		return fmt.Errorf("give %s to the user of the hypervisor: %w", path, err)
	}
	return nil
}
