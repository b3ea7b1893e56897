package blockserver

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// confine gives up the rights that a block server does not need, after it has created its sockets.
func confine(opts options) error {
	if err := dropUser(opts); err != nil {
		return err
	}

	// Other processes of the user must not read the keys, or take the descriptors.
	dumpableErr := unix.Prctl(unix.PR_SET_DUMPABLE, 0, 0, 0, 0)
	privilegesErr := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0)
	if err := errors.Join(dumpableErr, privilegesErr); err != nil {
		return os.NewSyscallError("prctl", err)
	}

	if !opts.IsMirror {
		return nil // a session resolves names and connects to other hosts
	}
	return filterSystemCalls()
}

// overflowID is the user and group of a process without a guest, if the daemon is root and has no users for VMs.
const overflowID = 65534

// dropUser changes to the user of the options, or to overflowID.
func dropUser(opts options) error {
	hasGuest := opts.Disk != ""
	user := opts.User
	if user == nil {
		if !hasGuest && os.Geteuid() == 0 {
			_ = changeUser(overflowID, overflowID) // fails in a container that has only one user
		}
		return nil
	}

	parent := os.Getppid()
	if err := changeUser(int(user.UID), int(user.GID)); err != nil {
		return fmt.Errorf("change to the user %d: %w", user.UID, err)
	}
	if !hasGuest {
		return nil
	}

	// The change of the user has cleared the signal that ends a step with its VM. A parent that has ended in between
	// has sent no signal.
	err := unix.Prctl(unix.PR_SET_PDEATHSIG, uintptr(unix.SIGKILL), 0, 0, 0)
	if err != nil || os.Getppid() != parent {
		return errVMEnded
	}
	return nil
}

// changeUser gives up as much as it can, even if a step fails. The user comes last, because only root may change groups.
func changeUser(uid, gid int) error {
	groupsErr := syscall.Setgroups(nil)
	gidErr := syscall.Setgid(gid)
	uidErr := syscall.Setuid(uid)
	return errors.Join(groupsErr, gidErr, uidErr)
}

// receiverCalls are the system calls of a receiver, of Go's runtime and of libc's threads. None takes a path or an address.
var receiverCalls = []uint32{
	// Files.
	unix.SYS_READ, unix.SYS_WRITE, unix.SYS_WRITEV, unix.SYS_PREAD64, unix.SYS_PWRITE64, unix.SYS_LSEEK,
	unix.SYS_CLOSE, unix.SYS_FSTAT, unix.SYS_FALLOCATE, unix.SYS_FTRUNCATE, unix.SYS_FDATASYNC, unix.SYS_FADVISE64,

	// Sockets.
	unix.SYS_ACCEPT4, unix.SYS_RECVMSG, unix.SYS_SENDMSG,
	unix.SYS_GETSOCKNAME, unix.SYS_GETPEERNAME, unix.SYS_GETSOCKOPT, unix.SYS_SETSOCKOPT,

	// Waiting and time.
	unix.SYS_EPOLL_CTL, unix.SYS_EPOLL_PWAIT, unix.SYS_FUTEX,
	unix.SYS_NANOSLEEP, unix.SYS_CLOCK_NANOSLEEP, unix.SYS_CLOCK_GETTIME,

	// Memory and random numbers.
	unix.SYS_MMAP, unix.SYS_MUNMAP, unix.SYS_MPROTECT, unix.SYS_MADVISE, unix.SYS_BRK, unix.SYS_GETRANDOM,

	// Threads and signals.
	unix.SYS_RSEQ, unix.SYS_SET_ROBUST_LIST, unix.SYS_GETPID, unix.SYS_GETTID, unix.SYS_SCHED_YIELD, unix.SYS_SCHED_GETAFFINITY,
	unix.SYS_RT_SIGACTION, unix.SYS_RT_SIGPROCMASK, unix.SYS_RT_SIGRETURN, unix.SYS_SIGALTSTACK, unix.SYS_RESTART_SYSCALL,
	unix.SYS_EXIT, unix.SYS_EXIT_GROUP,
}

// filterSystemCalls installs receiverFilter for all threads.
func filterSystemCalls() error {
	var arch uint32
	switch runtime.GOARCH {
	case "amd64":
		arch = unix.AUDIT_ARCH_X86_64
	case "arm64":
		arch = unix.AUDIT_ARCH_AARCH64
	default:
		return fmt.Errorf("copies are not supported on %s", runtime.GOARCH)
	}

	filter := receiverFilter(arch)
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	failedThread, _, errno := unix.Syscall(unix.SYS_SECCOMP,
		unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program)))
	if errno != 0 || failedThread != 0 {
		return fmt.Errorf("limit the system calls of a receiver with seccomp: %w", errno)
	}
	return nil
}

// receiverFilter returns a program that makes all calls fail with ENOSYS, except receiverCalls, new threads, the flags
// of descriptors, and signals to the process itself.
func receiverFilter(arch uint32) bpf {
	return slices.Concat(
		// The numbers of calls differ between architectures.
		load(archOffset),
		unlessEqual(arch, deny),

		load(numberOffset),
		allowAnyOf(receiverCalls...),

		// A child process could outlive its role.
		ifEqual(unix.SYS_CLONE, load(firstArgumentOffset), ifSet(unix.CLONE_THREAD, allow), deny),

		// F_SETOWN could signal other receivers.
		ifEqual(unix.SYS_FCNTL,
			load(secondArgumentOffset),
			allowAnyOf(unix.F_GETFL, unix.F_SETFL, unix.F_GETFD, unix.F_SETFD, unix.F_DUPFD_CLOEXEC),
			deny),

		ifEqual(unix.SYS_TGKILL, load(firstArgumentOffset), allowAnyOf(uint32(os.Getpid()))),
		deny,
	)
}

// bpf is a part of a seccomp program. Each condition tests the value that was loaded last.
type bpf = []unix.SockFilter

// Offsets in struct seccomp_data.
const (
	numberOffset         = 0
	archOffset           = 4
	firstArgumentOffset  = 16
	secondArgumentOffset = 24
)

var (
	allow = bpf{{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW}}
	deny  = bpf{{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ERRNO | uint32(unix.ENOSYS)}}
)

func load(offset uint32) bpf { return bpf{{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS, K: offset}} }

func ifEqual(value uint32, parts ...bpf) bpf {
	body := slices.Concat(parts...)
	test := bpf{{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: value, Jf: uint8(len(body))}}
	return append(test, body...)
}

func unlessEqual(value uint32, body bpf) bpf {
	test := bpf{{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: value, Jt: uint8(len(body))}}
	return append(test, body...)
}

func ifSet(bits uint32, body bpf) bpf {
	test := bpf{{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: bits, Jf: uint8(len(body))}}
	return append(test, body...)
}

func allowAnyOf(values ...uint32) (program bpf) {
	for _, value := range values {
		program = append(program, ifEqual(value, allow)...)
	}
	return program
}
