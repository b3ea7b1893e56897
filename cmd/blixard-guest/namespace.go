//go:build linux && amd64

package main

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/pid1"
)

// namespace is the PID namespace of a container image. The image's program is process 1 there, which
// systemd requires. When it exits, the kernel kills all other processes in the namespace.
type namespace struct {
	ready   chan struct{} // closed when init runs
	init    *exec.Cmd
	standby *standby
	options container.Options
}

// startInit starts the first process. Only a process in the namespace can mount its /proc, so the
// launcher runs first.
func (n *namespace) startInit(cmd *exec.Cmd) error {
	first := launch{First: true, Init: n.options.Init, Limits: n.options.Limits, Cgroup: container.MainCgroup}
	if err := n.standby.launch(cmd, first); err != nil {
		return err
	}

	n.init = cmd
	close(n.ready)
	pid1.MarkTime("program started")
	return nil
}

// startInside starts another process in the namespace, as soon as that exists.
func (n *namespace) startInside(cmd *exec.Cmd) error {
	<-n.ready
	started := make(chan error)
	go func() {
		lockThreadForProgram() // and never unlocked, so that the changed thread ends with this goroutine
		started <- n.enterAndStart(cmd)
	}()
	return <-started
}

// enterAndStart makes the namespace that of this thread's children, and starts a command.
func (n *namespace) enterAndStart(cmd *exec.Cmd) error {
	if err := unix.Setns(int(n.standby.namespace.Fd()), unix.CLONE_NEWPID); err != nil {
		return fmt.Errorf("enter the namespace of the main program: %v", err)
	}
	if n.options.Limits.IsZero() {
		return cmd.Start()
	}
	return startLauncher(cmd, launch{Limits: n.options.Limits, Cgroup: container.CommandCgroup})
}

// handlerPoll is how often stopInit checks whether the program has a handler for its stop signal.
const handlerPoll = 200 * time.Millisecond

// stopInit sends the stop signal, and SIGKILL when the grace period has expired. A signal fails only if the
// program has exited.
func (n *namespace) stopInit(config *container.Config, expired context.Context) {
	<-n.ready
	context.AfterFunc(expired, func() { _ = n.init.Process.Kill() })
	if expired.Err() != nil {
		return
	}
	go unix.Sync()

	stopSignal := cmp.Or(abi.ParseSignal(config.StopSignal), syscall.SIGTERM)
	if !initHandles(stopSignal) {
		// Either the program is in sigwait, and gets this signal. Or it is still starting: then the kernel drops
		// the signal, which is repeated when the program has a handler.
		_ = n.init.Process.Signal(stopSignal)
		time.Sleep(handlerPoll)
		for !initHandles(stopSignal) {
			time.Sleep(handlerPoll)
		}
	}
	_ = n.init.Process.Signal(stopSignal)
}

// initHandles reports whether the first process catches or blocks a signal.
func initHandles(sig syscall.Signal) bool {
	status, _ := os.ReadFile("/proc/1/status") // a process that has exited handles nothing
	for line := range strings.Lines(string(status)) {
		name, value, _ := strings.Cut(line, ":")
		if name != "SigCgt" && name != "SigBlk" {
			continue
		}

		// The value is a hexadecimal mask whose lowest bit is signal 1; see proc_pid_status(5).
		mask, _ := strconv.ParseUint(strings.TrimSpace(value), 16, 64)
		if mask&(1<<(sig-1)) != 0 {
			return true
		}
	}
	return false
}

// endSignal returns the signal that has ended the first process, or a negative number.
func (n *namespace) endSignal() syscall.Signal {
	if n.init == nil {
		return -1
	}
	return n.init.ProcessState.Sys().(syscall.WaitStatus).Signal()
}
