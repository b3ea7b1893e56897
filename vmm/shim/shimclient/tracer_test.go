package shimclient

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"strconv"
	"strings"
	"unsafe"

	"golang.org/x/sys/unix"
)

// A tracer ends with its thread, which is not possible for the first thread of a process.
func init() { runtime.LockOSThread() }

// step is a system call of a shim that is part of a freeze or a thaw.
type step string

const (
	freezeStep step = "freeze"
	disarmStep step = "disarm"
	armStep    step = "arm"
	thawStep   step = "thaw"
)

// stopAfter sends SIGSTOP to a shim when it returns from a step. The channel receives the steps up to that one, and
// is closed without a value if the shim ends before.
func (h *host) stopAfter(pid int, last step) <-chan []step {
	h.Helper()
	attached := make(chan error)
	stopped := make(chan []step, 1)

	go func() {
		runtime.LockOSThread() // the end of this thread detaches the tracer
		defer close(stopped)

		err := attachToLoop(pid)
		attached <- err
		if err != nil {
			return
		}
		if steps := traceUntil(pid, last); steps != nil {
			stopped <- steps
		}
	}()

	if err := <-attached; errors.Is(err, unix.EPERM) {
		h.Skipf("can't trace the shim: %v", err)
	} else if err != nil {
		h.Fatal(err)
	}
	return stopped
}

// attachToLoop traces all threads of a shim except the first, which never runs the loop, and which Spawn waits for.
func attachToLoop(pid int) error {
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	if err != nil {
		return err
	}

	for _, thread := range threads {
		id, _ := strconv.Atoi(thread.Name())
		if id == pid {
			continue
		}
		if err := ptrace(unix.PTRACE_SEIZE, id, 0, unix.PTRACE_O_TRACESYSGOOD|unix.PTRACE_O_TRACECLONE); err != nil {
			return err
		}
		if err := unix.PtraceInterrupt(id); err != nil {
			return err
		}
	}
	return nil
}

// traceUntil is the loop of stopAfter.
func traceUntil(pid int, last step) (steps []step) {
	const syscallStop = unix.SIGTRAP | 0x80

	entered := map[int]step{} // by thread
	for {
		var status unix.WaitStatus
		thread, err := unix.Wait4(-pid, &status, unix.WALL|unix.WNOTHREAD, nil)
		if errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil || !status.Stopped() {
			return nil
		}

		signal := status.StopSignal()
		if signal == syscallStop && entered[thread] == last {
			// The thread takes the signal before it returns to its program.
			unix.Tgkill(pid, thread, unix.SIGSTOP)
			return steps
		}
		if signal == syscallStop {
			entered[thread] = enteredStep(thread)
			if entered[thread] != "" {
				steps = append(steps, entered[thread])
			}
		}

		if signal == syscallStop || signal == unix.SIGTRAP {
			signal = 0
		}
		unix.PtraceSyscall(thread, int(signal))
	}
}

// syscallInfo is the kernel's struct ptrace_syscall_info at the entry of a system call.
type syscallInfo struct {
	op     uint8
	_      [23]byte
	number uint64
	args   [6]uint64
}

// enteredStep returns the step that a thread is about to make, or "".
func enteredStep(thread int) step {
	var info syscallInfo
	_, _, errno := unix.Syscall6(unix.SYS_PTRACE, unix.PTRACE_GET_SYSCALL_INFO, uintptr(thread),
		unsafe.Sizeof(info), uintptr(unsafe.Pointer(&info)), 0, 0)
	if errno != 0 || info.op != unix.PTRACE_SYSCALL_INFO_ENTRY {
		return ""
	}

	switch info.number {
	case unix.SYS_TIMER_SETTIME:
		var spec [unsafe.Sizeof(unix.ItimerSpec{})]byte
		unix.PtracePeekData(thread, uintptr(info.args[2]), spec[:])
		if spec == [len(spec)]byte{} {
			return disarmStep
		}
		return armStep

	case unix.SYS_WRITE:
		file, _ := os.Readlink(fmt.Sprintf("/proc/%d/fd/%d", thread, info.args[0]))
		if !strings.HasSuffix(file, "/cgroup.freeze") {
			return ""
		}
		var value [1]byte
		unix.PtracePeekData(thread, uintptr(info.args[1]), value[:])
		if value[0] == '1' {
			return freezeStep
		}
		return thawStep
	}
	return ""
}

func ptrace(request, thread int, address, data uintptr) error {
	if _, _, errno := unix.Syscall6(unix.SYS_PTRACE, uintptr(request), uintptr(thread), address, data, 0, 0); errno != 0 {
		return errno
	}
	return nil
}
