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
	tasks, _ := os.Open(fmt.Sprintf("/proc/%d/task", pid))
	defer tasks.Close()
	if ids, _ := tasks.Readdirnames(2); len(ids) == 2 { // in the order of their creation, and the runtime creates the monitor first
		_ = os.WriteFile("/proc/"+ids[1]+"/timerslack_ns", fmt.Append(nil, (4*time.Millisecond).Nanoseconds()), 0)
	}
}

// lockThreadForProgram locks the goroutine to its thread, and resets the thread's timer slack, which a program inherits.
// A thread that the monitor has created has the slack of slowMonitor.
func lockThreadForProgram() {
	const kernelDefault = 50 * time.Microsecond
	runtime.LockOSThread()
	_ = unix.Prctl(unix.PR_SET_TIMERSLACK, uintptr(kernelDefault), 0, 0, 0) // accepts each value
}
