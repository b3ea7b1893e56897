// Package spawn creates processes that follow a script of system calls.
//
// Much must happen between the creation of a container's process and the start of its program, and Go code can't run
// after a fork. Other runtimes execute a helper for that, which is slow under emulation, and whose threads have all
// privileges within the reach of the container. Here the agent writes the calls to a mapping of their own, and a few
// instructions without a stack carry them out:
//
//	s := spawn.NewScript(spawn.PrivateMemory)
//	s.Call("change the directory", unix.SYS_CHDIR, "/srv")
//	s.Exec("/bin/ls", []string{"ls"}, nil)
//	process, err := s.Start(0)
//
// The first call that fails ends the process, and becomes the error of Start.
package spawn

import (
	"math"

	"golang.org/x/sys/unix"
)

// Memory is what a new process has of its parent's memory, until it executes its program.
type Memory int

const (
	// PrivateMemory leaves the process nothing but its script, so a program that traces it finds no secrets of others.
	PrivateMemory Memory = iota
	// SharedMemory is faster, but a program that traces the process can then control its parent.
	SharedMemory
)

// Script is a list of system calls, which must end with Exec. Signals are blocked until then.
type Script struct {
	memory Memory
	calls  []call
}

type call struct {
	what   string // for the error; empty: a failure is ignored
	number uintptr
	args   []any
	// childSkips is how many of the next calls are only for the parent of a fork.
	childSkips int
}

// late is an argument that is known only when the script starts.
type late int

const (
	scriptBegin late = iota
	scriptEnd
	bytesAboveScript
	pidPage // receives the id of a successor
	belowReport
	aboveReport
)

// Filter is an argument that becomes a struct sock_fprog. Each instruction has 8 bytes.
type Filter []byte

const (
	signalCount    = 64
	signalSetBytes = signalCount / 8
)

// NewScript returns a script whose first calls separate the process from its parent.
func NewScript(memory Memory) *Script {
	s := &Script{memory: memory}
	if memory == PrivateMemory {
		// The kernel reports the gaps in these ranges, but clears the mappings between them. Code is read again from its file.
		s.Try(unix.SYS_MADVISE, 0, scriptBegin, unix.MADV_DONTNEED)
		s.Try(unix.SYS_MADVISE, scriptEnd, bytesAboveScript, unix.MADV_DONTNEED)
		s.Call("protect the process", unix.SYS_MADVISE, pidPage, pageBytes, unix.MADV_DONTFORK)
		s.Call("protect the process", unix.SYS_PRCTL, unix.PR_SET_DUMPABLE, 0)
	}

	// Go's handlers would crash without their runtime.
	defaultAction := make([]byte, 32)
	for signal := 1; signal <= signalCount; signal++ {
		s.Try(unix.SYS_RT_SIGACTION, signal, defaultAction, 0, signalSetBytes)
	}
	return s
}

// Call adds a system call with at most 5 arguments. what describes the call in an error. An argument is an int, an
// *os.File that stays open until Start returns, or a string, []string, []byte or Filter that is passed by its address.
func (s *Script) Call(what string, number uintptr, args ...any) {
	s.calls = append(s.calls, call{what: what, number: number, args: args})
}

// Try is like Call, but the script continues after a failure.
func (s *Script) Try(number uintptr, args ...any) { s.Call("", number, args...) }

// CloseFilesFrom closes the descriptors from a number on, except the one that reports a failure. This requires Linux 5.9.
func (s *Script) CloseFilesFrom(first int) {
	s.Call("close the files of the agent", unix.SYS_CLOSE_RANGE, first, belowReport, 0)
	s.Call("close the files of the agent", unix.SYS_CLOSE_RANGE, aboveReport, math.MaxInt32, 0)
}

// Fork continues the script in a child. The process itself makes the calls that addParent adds, which must end with Exec.
func (s *Script) Fork(addParent func()) { s.fork(0, addParent) }

// HandOver continues the script in a successor, which Start returns in place of this process. Only a new process can
// enter a PID namespace.
func (s *Script) HandOver() {
	s.fork(unix.CLONE_PARENT|unix.CLONE_PARENT_SETTID, func() { s.Try(unix.SYS_EXIT_GROUP, 0) })
}

func (s *Script) fork(flags int, addParent func()) {
	const sameStack = 0
	s.Call("create a process", unix.SYS_CLONE, s.cloneFlags()|flags, sameStack, pidPage)

	length := len(s.calls)
	addParent()
	s.calls[length-1].childSkips = len(s.calls) - length
}

func (s *Script) cloneFlags() int {
	if s.memory == SharedMemory {
		return int(unix.SIGCHLD) | unix.CLONE_VM
	}
	return int(unix.SIGCHLD)
}

// Exec executes a program.
func (s *Script) Exec(path string, argv, env []string) {
	s.unblockSignals()
	s.Call(path, unix.SYS_EXECVE, path, argv, env)
}

// ExecFile is like Exec, for a program that the process has open.
func (s *Script) ExecFile(descriptor int, argv, env []string) {
	s.unblockSignals()
	s.Call(argv[0], unix.SYS_EXECVEAT, descriptor, "", argv, env, unix.AT_EMPTY_PATH)
}

func (s *Script) unblockSignals() {
	s.Call("unblock the signals", unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, make([]byte, signalSetBytes), 0, signalSetBytes)
}
