package shimproc

import (
	"fmt"
	"os"
	"runtime"
	"slices"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The seccomp filter of a share is a program in classic BPF. A test skips the next Jt instructions
// if it is true, and the next Jf if it is false.
const (
	bpfLoad    = unix.BPF_LD | unix.BPF_W | unix.BPF_ABS
	bpfReturn  = unix.BPF_RET | unix.BPF_K
	bpfIfEqual = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	bpfIfSet   = unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K
)

// The offsets in struct seccomp_data, which is the input of the program.
const (
	callNumberAt = 0
	archAt       = 4
	argumentsAt  = 16 // each has 8 bytes
)

var auditArches = map[string]uint32{
	"amd64": unix.AUDIT_ARCH_X86_64,
	"arm64": unix.AUDIT_ARCH_AARCH64,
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
	const forbiddenModes = unix.S_ISUID | unix.S_ISGID | unix.S_IFCHR // the bit of S_IFCHR is also set in S_IFBLK

	nativeArch := auditArches[runtime.GOARCH]
	if nativeArch == 0 {
		return fmt.Errorf("shares are not supported on %s", runtime.GOARCH)
	}

	filter := rejectUncheckableCalls(nativeArch)
	if keepIDs {
		filter = append(filter, ignoreChangesOfIDs()...)
	}
	for _, mode := range slices.Concat(olderModeArguments[runtime.GOARCH], modeArguments) {
		filter = append(filter, rejectBits(mode, forbiddenModes)...)
	}

	// A rename with a whiteout leaves a character device.
	renameFlags := callArgument{call: unix.SYS_RENAMEAT2, position: 4}
	filter = append(filter, rejectBits(renameFlags, unix.RENAME_WHITEOUT)...)

	filter = append(filter, allowCall())
	return installFilter(filter)
}

// rejectUncheckableCalls returns the beginning of the filter. It loads the number of the call for the later rules.
func rejectUncheckableCalls(nativeArch uint32) []unix.SockFilter {
	const x32Bit = 1 << 30

	return []unix.SockFilter{
		// Calls of another ABI have other numbers, so they would bypass the later rules.
		{Code: bpfLoad, K: archAt},
		{Code: bpfIfEqual, K: nativeArch, Jt: 1},
		answerCall(unix.ENOSYS),
		{Code: bpfLoad, K: callNumberAt},
		{Code: bpfIfSet, K: x32Bit, Jf: 1},
		answerCall(unix.ENOSYS),

		// A filter can't read the modes of these two calls.
		{Code: bpfIfEqual, K: unix.SYS_OPENAT2, Jf: 1},
		answerCall(unix.ENOSYS),
		{Code: bpfIfEqual, K: unix.SYS_IO_URING_SETUP, Jf: 1},
		answerCall(unix.ENOSYS),
	}
}

func ignoreChangesOfIDs() []unix.SockFilter {
	return []unix.SockFilter{
		{Code: bpfIfEqual, K: unix.SYS_SETRESUID, Jt: 2},
		{Code: bpfIfEqual, K: unix.SYS_SETGROUPS, Jt: 1},
		{Code: bpfIfEqual, K: unix.SYS_SETRESGID, Jf: 1},
		answerCall(0), // success, for each of the three
	}
}

// rejectBits returns the rule that rejects a call if its argument has one of the bits, and allows it otherwise.
func rejectBits(argument callArgument, bits uint32) []unix.SockFilter {
	return []unix.SockFilter{
		{Code: bpfIfEqual, K: argument.call, Jf: 4}, // another call continues with the next rule
		{Code: bpfLoad, K: argumentsAt + 8*argument.position},
		{Code: bpfIfSet, K: bits, Jf: 1},
		answerCall(unix.EPERM),
		allowCall(),
	}
}

// answerCall returns the instruction that gives a call this result, without running it.
func answerCall(errno unix.Errno) unix.SockFilter {
	return unix.SockFilter{Code: bpfReturn, K: unix.SECCOMP_RET_ERRNO | uint32(errno)}
}

func allowCall() unix.SockFilter {
	return unix.SockFilter{Code: bpfReturn, K: unix.SECCOMP_RET_ALLOW}
}

// installFilter applies a filter to this thread, and to the programs that it starts.
func installFilter(filter []unix.SockFilter) error {
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	_, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, 0, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return os.NewSyscallError("seccomp", errno)
	}
	return nil
}
