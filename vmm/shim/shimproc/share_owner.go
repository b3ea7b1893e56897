package shimproc

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/shim"
)

// A share with an owner gives a guest only that user's rights. The kernel enforces them:
//
//   - The server runs as the owner. Unless that is root, its capabilities count only in a user namespace with the owner's ids.
//   - The mount is nodev and nosuid, and a seccomp filter rejects new devices and the set-user-ID and set-group-ID bits.

// UserShareDir is the directory that the server of such a share serves. The directory is on a tmpfs of its own, because the
// owner can't enter the directories of the VM.
const UserShareDir = "/dev/shm/share"

// ownerAttributes returns the attributes of a process that has the rights of a user, and can mount.
func ownerAttributes(u *shim.User) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Unshareflags: unix.CLONE_NEWNS, Pdeathsig: syscall.SIGKILL}
	if u.UID == 0 {
		return attr
	}

	groups := []uint32{u.GID}
	if os.Geteuid() == 0 { // another user can't change its groups
		groups = append(groups, u.Groups...)
		slices.Sort(groups)
		groups = slices.Compact(groups)
		attr.Credential = &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: groups}
		attr.GidMappingsEnableSetgroups = true
	}

	// The user namespace has only the ids of the user, with their numbers on the host.
	attr.Cloneflags = unix.CLONE_NEWUSER
	attr.UidMappings = []syscall.SysProcIDMap{mapToItself(u.UID)}
	for _, gid := range groups {
		attr.GidMappings = append(attr.GidMappings, mapToItself(gid))
	}

	for capability := range uintptr(unix.CAP_SETFCAP + 1) { // virtiofsd builds its sandbox with them
		attr.AmbientCaps = append(attr.AmbientCaps, capability)
	}
	return attr
}

func mapToItself(id uint32) syscall.SysProcIDMap {
	return syscall.SysProcIDMap{ContainerID: int(id), HostID: int(id), Size: 1}
}

// CheckUserNamespace returns why a user other than root can't serve shares.
func CheckUserNamespace() error {
	cmd := exec.Command("/proc/self/nothing")
	cmd.SysProcAttr = ownerAttributes(&shim.User{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())})

	// The program does not exist. That error comes from the exec, so it shows that all earlier steps have succeeded.
	err := cmd.Run()
	if errors.Is(err, unix.ENOENT) {
		return nil
	}
	return errors.Unwrap(err) // without the name of the program
}

// WithShareFilter calls run on a thread whose children have the filter of a share, unless this process is root. QEMU's virtiofsd
// needs that even for --version: it fails if it can't drop its groups.
func WithShareFilter(run func() (string, error)) (out string, err error) {
	if os.Geteuid() == 0 {
		return run()
	}

	done := make(chan struct{})
	go func() {
		defer close(done)
		runtime.LockOSThread() // the thread ends with the goroutine
		out, err = filterAndRun(run)
	}()
	<-done
	return out, err
}

// filterAndRun filters the calls of this thread permanently, and calls run. The thread must be locked.
func filterAndRun(run func() (string, error)) (string, error) {
	const keepIDs = true

	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return "", err
	}
	if err := filterShareCalls(keepIDs); err != nil {
		return "", err
	}
	return run()
}

// runAsOwner repeats this step as the owner, and waits for its end. A process with threads can't enter a user namespace itself.
func (s ShareMount) runAsOwner(server []string) error {
	if os.Geteuid() == 0 { // the maps of the child are in /proc, which must belong to this PID namespace
		if err := unshareMounts(); err != nil {
			return err
		}
		if err := unix.Mount("proc", "/proc", "proc", unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, ""); err != nil {
			return os.NewSyscallError("mount /proc", err)
		}
	}

	s.Socket = "" // the child inherits the socket
	args := s.Step(server...)
	args[0] = Name
	cmd := &exec.Cmd{
		Path:        shim.Self,
		Args:        args,
		Env:         []string{},
		Dir:         "/",
		Stdout:      os.Stdout,
		Stderr:      os.Stderr,
		ExtraFiles:  []*os.File{os.NewFile(shareFD, "socket")},
		SysProcAttr: ownerAttributes(s.Owner),
	}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("%s as the user %d: %w", filepath.Base(server[0]), s.Owner.UID, err)
	}
	return nil
}

func (s ShareMount) mountAsOwner() error {
	if err := s.mount(); err != nil {
		return err
	}
	keepIDs := s.Owner.UID != 0
	return filterShareCalls(keepIDs)
}

// createMountPoint creates at on a new, read-only tmpfs, as a file or a directory like source.
func createMountPoint(source int, at string) error {
	var st unix.Stat_t
	if err := unix.Fstat(source, &st); err != nil {
		return err
	}
	kind := st.Mode & unix.S_IFMT
	if kind != unix.S_IFDIR && kind != unix.S_IFREG {
		return errors.New("it is not a regular file or a directory")
	}

	tmpfs := filepath.Dir(UserShareDir)
	if err := unix.Mount("share", tmpfs, "tmpfs", 0, ""); err != nil {
		return os.NewSyscallError("mount "+tmpfs, err)
	}
	createErr := createEmpty(at, kind)
	remountErr := unix.Mount("", tmpfs, "", unix.MS_REMOUNT|unix.MS_RDONLY, "")
	return errors.Join(createErr, remountErr)
}

// createEmpty creates a directory (unix.S_IFDIR) or a regular file, and the directories above it.
func createEmpty(path string, kind uint32) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}
	if kind == unix.S_IFDIR {
		return os.Mkdir(path, 0o755)
	}
	return unix.Mknod(path, unix.S_IFREG|0o644, 0)
}
