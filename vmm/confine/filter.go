package confine

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// Filter is a set of allowed system calls. All others fail with ENOSYS, so a process can't start programs, send signals to
// other processes, or change the names and modes of files.
type Filter struct {
	extra bpf // decides about calls besides basicCalls
}

// OpenDescriptors returns the filter for a process that uses only the descriptors that it has or receives.
func OpenDescriptors() Filter { return Filter{} }

// Networking returns the filter for a process that also opens files and sockets. It can't create a Unix socket for
// connections, because the daemon, systemd and the agents of guests accept commands at their sockets.
// The resolver of the C library needs such sockets, so the caller sets PreferGo.
func Networking(moreCalls ...uint32) Filter {
	const typeMask = 0xf // the other bits are flags
	return Filter{extra: slices.Concat(
		allowAnyOf(networkingCalls...),
		allowAnyOf(moreCalls...),
		ifEqual(unix.SYS_SOCKET,
			load(firstArgumentOffset),
			allowAnyOf(unix.AF_INET, unix.AF_INET6, unix.AF_NETLINK, unix.AF_PACKET),
			ifEqual(unix.AF_UNIX, load(secondArgumentOffset), mask(typeMask), allowAnyOf(unix.SOCK_DGRAM)),
			deny),
	)}
}

var networkingCalls = []uint32{
	// Files and devices.
	unix.SYS_OPENAT, unix.SYS_NEWFSTATAT, unix.SYS_GETDENTS64, unix.SYS_READV, unix.SYS_IOCTL,
	unix.SYS_PIPE2, unix.SYS_SPLICE, unix.SYS_PPOLL,

	// Sockets.
	unix.SYS_BIND, unix.SYS_LISTEN, unix.SYS_CONNECT, unix.SYS_SHUTDOWN,
	unix.SYS_SENDTO, unix.SYS_RECVFROM, unix.SYS_SENDMMSG, unix.SYS_RECVMMSG,

	// Facts about the process and the kernel.
	unix.SYS_GETUID, unix.SYS_GETEUID, unix.SYS_UNAME,
}

// basicCalls are the system calls on open descriptors, and those of Go's runtime and of libc's threads. None takes a path or an address.
var basicCalls = []uint32{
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

// Install applies the filter to all threads. DropPrivileges must come first.
func (f Filter) Install() error {
	var arch uint32
	switch runtime.GOARCH {
	case "amd64":
		arch = unix.AUDIT_ARCH_X86_64
	case "arm64":
		arch = unix.AUDIT_ARCH_AARCH64
	default:
		return fmt.Errorf("system calls can't be limited on %s", runtime.GOARCH)
	}

	filter := f.program(arch)
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	failedThread, _, errno := unix.Syscall(unix.SYS_SECCOMP,
		unix.SECCOMP_SET_MODE_FILTER, unix.SECCOMP_FILTER_FLAG_TSYNC, uintptr(unsafe.Pointer(&program)))
	if errno != 0 || failedThread != 0 {
		return fmt.Errorf("limit the system calls with seccomp: %w", errno)
	}
	return nil
}

// program allows basicCalls, the extra calls, new threads, the flags of descriptors, and signals to the process itself.
func (f Filter) program(arch uint32) bpf {
	return slices.Concat(
		// The numbers of calls differ between architectures.
		load(archOffset),
		unlessEqual(arch, deny),

		load(numberOffset),
		allowAnyOf(basicCalls...),
		f.extra,

		// A child process could outlive its role.
		ifEqual(unix.SYS_CLONE, load(firstArgumentOffset), ifSet(unix.CLONE_THREAD, allow), deny),

		// F_SETOWN could signal other processes of the user.
		ifEqual(unix.SYS_FCNTL,
			load(secondArgumentOffset),
			allowAnyOf(unix.F_GETFL, unix.F_SETFL, unix.F_GETFD, unix.F_SETFD, unix.F_DUPFD_CLOEXEC, unix.F_GETPIPE_SZ, unix.F_SETPIPE_SZ),
			deny),

		ifEqual(unix.SYS_TGKILL, load(firstArgumentOffset), allowAnyOf(uint32(os.Getpid()))),
		deny,
	)
}

// bpf is a part of a seccomp program. Each condition tests the value that was loaded last.
//
// go-seccomp-bpf 1.6 can't replace this. Its default action can't be ENOSYS, without which libc doesn't fall back
// from clone3. And after a failed condition, it compares the argument, instead of the call's number, with the later rules.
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

func mask(bits uint32) bpf { return bpf{{Code: unix.BPF_ALU | unix.BPF_AND | unix.BPF_K, K: bits}} }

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
