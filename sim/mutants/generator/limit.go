package main

import (
	"fmt"
	"os"
	"os/exec"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Reasons for which a process is killed.
const (
	endless = "never ends"
	greedy  = "uses up the memory"
)

// maxWallFactor limits the wall time of a process to a multiple of its CPU limit, to detect
// deadlocks.
const maxWallFactor = 20

// exit describes how a process ended.
type exit struct {
	cpu    time.Duration
	ok     bool   // with exit code 0
	killed string // the reason; empty if the process ended by itself
}

// runLimited runs a process, and kills the process and its children at a limit of CPU time or of
// resident bytes.
func runLimited(cmd *exec.Cmd, maxCPU time.Duration, maxBytes int64) (exit, error) {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := cmd.Start(); err != nil {
		return exit{}, err
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		_ = cmd.Wait() // ProcessState has the result
	}()

	maxWall := maxWallFactor*maxCPU + time.Minute
	pid := cmd.Process.Pid
	start := time.Now()
	killed := ""
	for {
		select {
		case <-ended:
			state := cmd.ProcessState
			return exit{cpu: state.UserTime() + state.SystemTime(), ok: state.Success(), killed: killed}, nil
		case <-time.After(100 * time.Millisecond):
		}

		switch {
		case cpuTime(pid) > maxCPU, time.Since(start) > maxWall:
			killed = endless
		case residentMemory(pid) > maxBytes:
			killed = greedy
		default:
			continue
		}
		_ = syscall.Kill(-pid, syscall.SIGKILL) // the group may have ended just now
	}
}

// cpuTime returns the CPU time that a process has used; 0 when it has ended.
func cpuTime(pid int) time.Duration {
	const scheduled = 2                 // of the kernel's clocks of a process, the one that counts all its threads
	clock := int32(^pid<<3 | scheduled) // as clock_getcpuclockid(3) returns it

	var t unix.Timespec
	if err := unix.ClockGettime(clock, &t); err != nil {
		return 0
	}
	return time.Duration(t.Nano())
}

// residentMemory returns the resident memory of a process; 0 when it has ended.
func residentMemory(pid int) int64 {
	statm, err := os.ReadFile(fmt.Sprintf("/proc/%d/statm", pid))
	if err != nil {
		return 0
	}
	var totalPages, residentPages int64
	if _, err := fmt.Sscan(string(statm), &totalPages, &residentPages); err != nil {
		return 0
	}
	return residentPages * int64(os.Getpagesize())
}
