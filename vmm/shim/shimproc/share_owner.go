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
	"unsafe"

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
		groups = slices.Compact(slices.Sorted(slices.Values(append(groups, u.Groups...))))
		attr.Credential = &syscall.Credential{Uid: u.UID, Gid: u.GID, Groups: groups}
		attr.GidMappingsEnableSetgroups = true
	}

	attr.Cloneflags = unix.CLONE_NEWUSER
	attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: int(u.UID), HostID: int(u.UID), Size: 1}}
	for _, id := range groups {
		attr.GidMappings = append(attr.GidMappings, syscall.SysProcIDMap{ContainerID: int(id), HostID: int(id), Size: 1})
	}
	for capability := range uintptr(unix.CAP_SETFCAP + 1) { // virtiofsd builds its sandbox with them
		attr.AmbientCaps = append(attr.AmbientCaps, capability)
	}
	return attr
}

// CheckUserNamespace returns why a user other than root can't serve shares.
func CheckUserNamespace() error {
	cmd := exec.Command("/proc/self/nothing")
	cmd.SysProcAttr = ownerAttributes(&shim.User{UID: uint32(os.Geteuid()), GID: uint32(os.Getegid())})
	if err := cmd.Run(); !errors.Is(err, unix.ENOENT) { // that error comes from the exec, so all earlier steps have succeeded
		return errors.Unwrap(err)
	}
	return nil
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
		if err = unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err == nil {
			err = filterShareCalls(true)
		}
		if err == nil {
			out, err = run()
		}
	}()
	<-done
	return out, err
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

	s.Socket = ""
	cmd := &exec.Cmd{
		Path:        shim.Self,
		Args:        append([]string{Name}, s.Step(server...)[1:]...),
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
	return filterShareCalls(s.Owner.UID != 0)
}

// createMountPoint creates at on a new, read-only tmpfs, as a file or a directory like source.
func createMountPoint(source int, at string) error {
	var st unix.Stat_t
	if err := unix.Fstat(source, &st); err != nil {
		return err
	}
	tmpfs := filepath.Dir(UserShareDir)
	kind := st.Mode & unix.S_IFMT
	if kind != unix.S_IFDIR && kind != unix.S_IFREG {
		return errors.New("it is not a regular file or a directory")
	}

	if err := unix.Mount("share", tmpfs, "tmpfs", 0, ""); err != nil {
		return os.NewSyscallError("mount "+tmpfs, err)
	}
	err := os.MkdirAll(filepath.Dir(at), 0o755)
	if err == nil && kind == unix.S_IFDIR {
		err = os.Mkdir(at, 0o755)
	} else if err == nil {
		err = unix.Mknod(at, unix.S_IFREG|0o644, 0)
	}
	return errors.Join(err, unix.Mount("", tmpfs, "", unix.MS_REMOUNT|unix.MS_RDONLY, ""))
}

// callArgument is an argument of a system call. The first one has position 0.
type callArgument struct{ call, position uint32 }

// modeArguments lists the system calls that set the mode of a file, with the position of that argument.
var modeArguments = []callArgument{
	{call: unix.SYS_FCHMOD, position: 1},
	{call: unix.SYS_FCHMODAT, position: 2},
	{call: unix.SYS_FCHMODAT2, position: 2},
	{call: unix.SYS_OPENAT, position: 3},
	{call: unix.SYS_MKNODAT, position: 2},
}

// olderModeArguments has those that only amd64 has.
var olderModeArguments = map[string][]callArgument{
	"amd64": {
		{call: 2, position: 2},   // open
		{call: 85, position: 1},  // creat
		{call: 90, position: 1},  // chmod
		{call: 133, position: 1}, // mknod
	},
}

// filterShareCalls keeps the program that this thread executes from creating devices and set-ID files. With keepIDs, a
// change of its user or groups succeeds without effect. So all users of the guest have the rights of the owner.
func filterShareCalls(keepIDs bool) error {
	const (
		load    = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
		result  = unix.BPF_RET | unix.BPF_K
		ifEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
		ifSet   = unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K

		// The offsets in struct seccomp_data.
		number    = 0
		arch      = 4
		arguments = 16

		x32       = 1 << 30
		forbidden = unix.S_ISUID | unix.S_ISGID | unix.S_IFCHR // the bit of S_IFCHR is also set in S_IFBLK
	)
	native := map[string]uint32{"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64}[runtime.GOARCH]
	if native == 0 {
		return fmt.Errorf("shares of users are not supported on %s", runtime.GOARCH)
	}

	answer := func(errno unix.Errno) unix.SockFilter {
		return unix.SockFilter{Code: result, K: unix.SECCOMP_RET_ERRNO | uint32(errno)}
	}
	allow := unix.SockFilter{Code: result, K: unix.SECCOMP_RET_ALLOW}

	// A test skips the next Jt instructions if it is true, and the next Jf if it is false.
	filter := []unix.SockFilter{
		// Calls of another ABI have other numbers, so they would bypass the rules below.
		{Code: load, K: arch},
		{Code: ifEqual, K: native, Jt: 1},
		answer(unix.ENOSYS),
		{Code: load, K: number},
		{Code: ifSet, K: x32, Jf: 1},
		answer(unix.ENOSYS),

		// A filter can't read the modes of these two calls.
		{Code: ifEqual, K: unix.SYS_OPENAT2, Jf: 1},
		answer(unix.ENOSYS),
		{Code: ifEqual, K: unix.SYS_IO_URING_SETUP, Jf: 1},
		answer(unix.ENOSYS),
	}
	if keepIDs {
		filter = append(filter, []unix.SockFilter{
			{Code: ifEqual, K: unix.SYS_SETRESUID, Jt: 2},
			{Code: ifEqual, K: unix.SYS_SETGROUPS, Jt: 1},
			{Code: ifEqual, K: unix.SYS_SETRESGID, Jf: 1},
			answer(0), // success, for each of the three
		}...)
	}

	reject := func(argument callArgument, bits uint32) {
		filter = append(filter, []unix.SockFilter{
			{Code: ifEqual, K: argument.call, Jf: 4}, // another call goes on to the next rule
			{Code: load, K: arguments + 8*argument.position},
			{Code: ifSet, K: bits, Jf: 1},
			answer(unix.EPERM),
			allow,
		}...)
	}
	for _, mode := range append(olderModeArguments[runtime.GOARCH], modeArguments...) {
		reject(mode, forbidden)
	}
	renameFlags := callArgument{call: unix.SYS_RENAMEAT2, position: 4}
	reject(renameFlags, unix.RENAME_WHITEOUT) // which leaves a character device
	filter = append(filter, allow)

	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if _, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program))); errno != 0 {
		return os.NewSyscallError("seccomp", errno)
	}
	return nil
}
