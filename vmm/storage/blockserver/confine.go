package blockserver

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// confine gives up the rights that a block server does not need, after it has created its sockets.
func confine(o options) error {
	if u := o.User; u != nil {
		parent := os.Getppid()
		if err := changeUser(int(u.UID), int(u.GID)); err != nil {
			return fmt.Errorf("change to the user %d: %w", u.UID, err)
		}
		// The change of the user has cleared the signal that ends a step with its VM.
		if o.Disk != "" && (unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0) != nil || os.Getppid() != parent) {
			return errors.New("the VM has ended")
		}
	} else if o.Disk == "" && os.Geteuid() == 0 {
		_ = changeUser(overflowID, overflowID) // fails in a container that has only one user
	}
	// Other processes of the user must not read the keys, or take the descriptors.
	if err := errors.Join(unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0), unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)); err != nil {
		return os.NewSyscallError("prctl", err)
	}
	if !o.IsMirror {
		return nil // a session resolves names and connects to other hosts
	}
	return filterSystemCalls()
}

// overflowID is the user and group of a process without a guest, if the daemon is root and has no users for VMs.
const overflowID = 65534

func changeUser(uid, gid int) error {
	return errors.Join(syscall.Setgroups(nil), syscall.Setgid(gid), syscall.Setuid(uid))
}

// receiverCalls are the system calls of a receiver, of Go's runtime and of libc's threads. None takes a path or an address.
var receiverCalls = []uint32{
	unix.SYS_READ, unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_PREAD64, unix.SYS_PWRITE64, unix.SYS_LSEEK, unix.SYS_CLOSE, unix.SYS_FSTAT,
	unix.SYS_FALLOCATE, unix.SYS_FTRUNCATE, unix.SYS_FDATASYNC, unix.SYS_FADVISE64,
	unix.SYS_ACCEPT4, unix.SYS_RECVMSG, unix.SYS_SENDMSG, unix.SYS_GETSOCKNAME, unix.SYS_GETPEERNAME, unix.SYS_GETSOCKOPT, unix.SYS_SETSOCKOPT,
	unix.SYS_EPOLL_CTL, unix.SYS_EPOLL_PWAIT, unix.SYS_FUTEX, unix.SYS_NANOSLEEP, unix.SYS_CLOCK_NANOSLEEP, unix.SYS_CLOCK_GETTIME,
	unix.SYS_MMAP, unix.SYS_MUNMAP, unix.SYS_MPROTECT, unix.SYS_MADVISE, unix.SYS_BRK, unix.SYS_GETRANDOM,
	unix.SYS_RSEQ, unix.SYS_SET_ROBUST_LIST, unix.SYS_GETPID, unix.SYS_GETTID, unix.SYS_SCHED_YIELD, unix.SYS_SCHED_GETAFFINITY,
	unix.SYS_RT_SIGACTION, unix.SYS_RT_SIGPROCMASK, unix.SYS_RT_SIGRETURN, unix.SYS_SIGALTSTACK, unix.SYS_RESTART_SYSCALL,
	unix.SYS_EXIT, unix.SYS_EXIT_GROUP,
}

// filterSystemCalls makes all calls fail with ENOSYS, except receiverCalls, new threads, the flags of
// descriptors, and signals to the process itself. A child could outlive its role, and F_SETOWN could signal other receivers.
func filterSystemCalls() error {
	const (
		load, ifEqual, result       = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, unix.BPF_RET | unix.BPF_K
		ifSet                       = unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K
		number, arch, first, second = 0, 4, 16, 24 // offsets in struct seccomp_data
	)
	allow := unix.SockFilter{Code: result, K: unix.SECCOMP_RET_ALLOW}
	deny := unix.SockFilter{Code: result, K: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)}
	native := map[string]uint32{"amd64": unix.AUDIT_ARCH_X86_64, "arm64": unix.AUDIT_ARCH_AARCH64}[runtime.GOARCH]
	if native == 0 {
		return fmt.Errorf("copies are not supported on %s", runtime.GOARCH)
	}
	filter := []unix.SockFilter{{Code: load, K: arch}, {Code: ifEqual, K: native, Jt: 1}, deny, {Code: load, K: number}}
	for _, call := range receiverCalls {
		filter = append(filter, unix.SockFilter{Code: ifEqual, K: call, Jf: 1}, allow)
	}
	filter = append(filter, unix.SockFilter{Code: ifEqual, K: unix.SYS_CLONE, Jf: 4},
		unix.SockFilter{Code: load, K: first}, unix.SockFilter{Code: ifSet, K: unix.CLONE_THREAD, Jf: 1}, allow, deny)
	commands := []uint32{unix.F_GETFL, unix.F_SETFL, unix.F_GETFD, unix.F_SETFD, unix.F_DUPFD_CLOEXEC}
	filter = append(filter, unix.SockFilter{Code: ifEqual, K: unix.SYS_FCNTL, Jf: uint8(2*len(commands) + 2)}, unix.SockFilter{Code: load, K: second})
	for _, command := range commands {
		filter = append(filter, unix.SockFilter{Code: ifEqual, K: command, Jf: 1}, allow)
	}
	filter = append(filter, deny, unix.SockFilter{Code: ifEqual, K: unix.SYS_TGKILL, Jf: 3},
		unix.SockFilter{Code: load, K: first}, unix.SockFilter{Code: ifEqual, K: uint32(os.Getpid()), Jf: 1}, allow, deny)
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	thread, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program)))
	if errno != 0 || thread != 0 {
		return fmt.Errorf("limit the system calls of a receiver with seccomp: %w", errno)
	}
	return nil
}
