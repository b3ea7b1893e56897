//go:build linux && amd64

package main

import (
	"fmt"
	"os"
	"runtime"
	"time"

	"golang.org/x/sys/unix"
)

// slowMonitor makes the monitor thread of a Go process sleep until the kernel's next tick. The monitor sleeps for 20 µs at
// a time, and each sleep programs the guest's timer and switches threads twice. After a failure, the guest is only slower.
func slowMonitor(pid int) {
	const slack = 4 * time.Millisecond

	tasks, err := os.Open(fmt.Sprintf("/proc/%d/task", pid))
	if err != nil {
		return
	}
	defer tasks.Close()

	// Threads are listed in the order of their creation, and the runtime creates the monitor after the main thread.
	threads, _ := tasks.Readdirnames(2)
	if len(threads) < 2 {
		return
	}
	monitor := threads[1]
	_ = os.WriteFile("/proc/"+monitor+"/timerslack_ns", fmt.Append(nil, slack.Nanoseconds()), 0)
}

// lockThreadForProgram locks the goroutine to its thread, and resets the thread's timer slack, which a program inherits.
// A thread that the monitor has created has the slack of slowMonitor.
func lockThreadForProgram() {
	const kernelDefault = 50 * time.Microsecond
	runtime.LockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(kernelDefault), 0, 0, 0) // accepts each value
}
