//go:build linux && amd64

package main

import (
	"os"
	"os/signal"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/container"
)

// runInit is process 1 of a container with the option Init. It forwards signals to the program, reaps all processes, and
// exits with the program's code.
func runInit() {
	signals := make(chan os.Signal, 64)
	signal.Notify(signals)
	_ = os.WriteFile("/proc/1/comm", []byte(container.InitName), 0) // only for ps
	_ = unix.Close(container.InitReadyFile)

	for {
		if code, hasExited := reapChildren(container.InitChild); hasExited {
			os.Exit(code)
		}
		received := (<-signals).(syscall.Signal)
		if received != unix.SIGCHLD && received != unix.SIGURG { // Go's runtime sends itself SIGURG
			_ = unix.Kill(container.InitChild, received) // the program may have exited
		}
	}
}

// reapChildren reaps the processes that have exited. If program is among them, the result is its exit code, which
// for a signal is 128 plus the number of the signal, as in a shell.
func reapChildren(program int) (code int, hasExited bool) {
	const anyChild = -1
	for {
		var status unix.WaitStatus
		pid, _ := unix.Wait4(anyChild, &status, unix.WNOHANG, nil)
		if pid <= 0 {
			return 0, false
		}
		if pid != program {
			continue
		}

		if status.Signaled() {
			return 128 + int(status.Signal()), true
		}
		return status.ExitStatus(), true
	}
}
