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
	"github.com/blixard/blixard/vmm/storage"
)

// Files in a VM's run directory, besides those of layout.go.
const (
	APISocket  = "api"
	EventsFile = "events"
	VmmLog     = "vmm.log"
)

// Dir holds the paths of an instance.
type Dir struct {
	Run, State, Console string
	// User is the hypervisor's user, or nil for the daemon's user.
	User *shim.User
}

// Firecracker's jailer gives it a private root directory:
//
//	shim ── init ── jailer ⇒ Firecracker      ⇒ becomes, by exec
//	        of a PID namespace
//
// The jailer starts as root, closes all descriptors, creates device nodes, changes its root and
// switches to the VM's user. Closing descriptors drops the VM's lock, and switching users clears the
// parent-death signal. So the jailer runs in a PID namespace, whose init keeps both.
//
// `blixard-shim -jail` builds the root directory in the VM's mount namespace. On the host, the jail
// is an empty directory that marks the VM as jailed. The mounts are:
//
//	on the host                      in the jail
//	RUN/v/<uid>/jail/                /  in memory, with a copy of Firecracker
//	RUN/v/<uid>/h/                   /run/      with the API socket
//	RUN/v/<uid>/{config.json,vmm.log}  /config.json, /vmm.log
//	the kernel and the initrd        /kernel, /initrd
//	STATE/vms/<uid>/disks/*.raw      /disks/*.raw
//	STATE/volumes/<uid>/...          /volumes/NAME
//	STATE/vms/<uid>/saved/           /saved/     for a new snapshot
//	STATE/snapshots/<uid>/vm/*       /snapshot/* the snapshot to restore
//
// A VM's own disks are disks/NAME.raw with and without a jail, so snapshots work in both modes.
const (
	JailFolder    = "jail"
	SavedFolder   = "saved"
	JailedVM      = "vm" // the jailer's --id; each jail has one VM
	JailSpare     = 4 << 20
	VolumesFolder = "volumes"
)

// IsJailed reports whether the current instance uses a jail.
func (p Dir) IsJailed() bool { return storage.Exists(filepath.Join(p.Run, JailFolder)) }

// SnapshotTarget returns the directory that the hypervisor writes a snapshot to, as a host path and
// as the hypervisor sees it.
func (p Dir) SnapshotTarget(folder string) (path, called string) {
	if p.IsJailed() {
		return filepath.Join(p.State, SavedFolder), "/" + SavedFolder
	}
	return folder, folder
}

// ResetJail removes the VM's jail directories, and creates empty ones if jailed is set.
func (p Dir) ResetJail(jailed bool) error {
	jail, saved := filepath.Join(p.Run, JailFolder), filepath.Join(p.State, SavedFolder)
	if err := errors.Join(os.RemoveAll(jail), os.RemoveAll(saved)); err != nil || !jailed {
		return err
	}
	return errors.Join(os.Mkdir(saved, 0o700), os.Lchown(saved, int(p.User.UID), int(p.User.GID)), os.Mkdir(jail, 0o700))
}

// Sockets and files in a VM's run directory, besides those of package vmdir. No name may be longer
// than that of the shim's socket.
const (
	QMPSocket     = "qmp"
	ConsoleSocket = "con"
	AgentSocket   = "agent"
	// Live migration uses these sockets, and out.d0, out.d1 and so on for outgoing disks.
	OutgoingSocket = "out"
	IncomingSocket = "in"
	DiskSocket     = "disks"
	QemuLog        = "qemu.log"
	QemuConfig     = "qemu.cfg"
)

func MachineDir(p Dir) string { return filepath.Join(p.State, MachineFolder) }

const MachineFolder = "vm"

// HypervisorDir is the only directory in a VM's run directory that the hypervisor's user can write.
const HypervisorDir = "h"

// SocketPath returns where a hypervisor that is about to start must create a socket.
func (p Dir) SocketPath(name string) string {
	if p.User == nil {
		return filepath.Join(p.Run, name)
	}
	return filepath.Join(p.Run, HypervisorDir, name)
}

// LiveSocketPath is socketPath for a running hypervisor, and does not need p.user.
func (p Dir) LiveSocketPath(name string) string {
	if _, err := os.Lstat(filepath.Join(p.Run, HypervisorDir)); err == nil {
		return filepath.Join(p.Run, HypervisorDir, name)
	}
	return filepath.Join(p.Run, name)
}

// WorkLink is a symlink from the run directory to a Nix hypervisor's working directory, which
// contains its sockets.
const WorkLink = "w"

// OutgoingPath returns the socket on which the daemon accepts the hypervisor's migration stream.
func (p Dir) OutgoingPath() string {
	if storage.Exists(filepath.Join(p.Run, WorkLink)) {
		return filepath.Join(p.Run, WorkLink, OutgoingSocket)
	}
	return filepath.Join(p.Run, OutgoingSocket)
}

// GrantSocket lets the hypervisor connect to a socket of the daemon.
func (p Dir) GrantSocket(socket string) error { return p.chownToHypervisor(socket, unix.S_IFSOCK) }

// GrantDir lets the hypervisor write to a directory of the daemon.
func (p Dir) GrantDir(dir string) error { return p.chownToHypervisor(dir, unix.S_IFDIR) }

// chownToHypervisor makes the running hypervisor's user the owner of path, which must have the file
// type kind.
func (p Dir) chownToHypervisor(path string, kind uint32) error {
	st, err := os.Stat(filepath.Join(p.Run, HypervisorDir))
	if errors.Is(err, os.ErrNotExist) {
		st, err = os.Stat(filepath.Join(p.Run, WorkLink))
	}
	if errors.Is(err, os.ErrNotExist) {
		return nil // the hypervisor runs as the daemon's user
	}
	if err != nil {
		return err
	}
	owner := st.Sys().(*syscall.Stat_t)
	// The hypervisor may be able to replace path. So follow no symlink, and check and chown the same
	// descriptor.
	f, err := unix.Open(path, unix.O_PATH|unix.O_NOFOLLOW|unix.O_CLOEXEC, 0)
	if err != nil {
		return &fs.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(f)
	var is unix.Stat_t
	if err := unix.Fstat(f, &is); err != nil || is.Mode&unix.S_IFMT != kind {
		return fmt.Errorf("%s does not have the expected file type (%v)", path, err)
	}
	return unix.Fchownat(f, "", int(owner.Uid), int(owner.Gid), unix.AT_EMPTY_PATH)
}
