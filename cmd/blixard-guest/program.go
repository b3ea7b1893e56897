//go:build linux && amd64

package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/pid1"
)

// clientTimeout is how long a program waits for the client that has created its VM.
const clientTimeout = time.Minute

// runProgram runs the program of a container image, and then ends the guest.
func runProgram(out *pid1.Console, p boot.Params, c *container.Config, pressed <-chan pid1.Press) {
	stop := newStopper()
	stopping := stop.requested
	go func() {
		for range pressed {
			// The host kills the whole VM at the end of the grace period, so some of it is reserved for writing cached data.
			stop.begin(c.StopGrace - min(c.StopGrace/4, 5*time.Second))
		}
	}()
	var log io.Writer = out.File
	if port, err := pid1.OpenOutput(p, container.LogPort, c.Token); err == nil {
		log = port
	}
	exitPort, portErr := pid1.OpenOutput(p, container.ExitPort, c.Token)
	printk, _ := os.OpenFile("/proc/sys/kernel/printk", os.O_WRONLY, 0) // while /proc is certain to exist
	_, _ = printk.WriteAt([]byte("4"), 0)                               // the log shows errors from now on, such as a lack of memory
	interfaces := new(pid1.Interfaces)
	_, netErr := interfaces.Configure(append(p.Nets.List(), pid1.Loopback))
	_ = os.RemoveAll("/modules") // they are loaded, and their files use memory
	_, err := c.Enter(p, func(err error) { fmt.Fprintf(agent.LogWriter{To: log, Stderr: true}, "blixard: warning: %v\n", err) })
	pid1.MarkTime("image mounted")

	ns, program := &namespace{ready: make(chan struct{}), options: c.Options}, agent.NewMain(log)
	command := agent.Command{Argv: c.Argv, Env: append([]string{"HOSTNAME=" + c.Hostname}, c.Env...), Dir: c.Dir, User: c.User, Groups: c.Groups}
	if isSystemd(c) {
		command.Env = append([]string{"container=blixard"}, command.Env...) // systemd before version 248 ignores /.dockerenv
	}
	secrets := newSecrets(c)
	go pid1.ServeAgent(out, p, &agent.Server{
		Defaults: command, Start: ns.startInside, Main: program, Restored: refresher(c, interfaces), Freezer: pid1.FileSystems{Hidden: c.Layer()},
		Stop: stop.setGrace, Secrets: secrets.receive, SecretEnv: secrets.variables,
	})
	program.KeepInput = c.KeepInput
	if c.Terminal {
		command.Terminal = &agent.Size{Rows: 24, Columns: 80}
	}
	if c.AwaitClient {
		select {
		case <-program.Attached():
		case <-stopping.Done():
		case <-time.After(clientTimeout):
		}
	}
	if err == nil {
		err = secrets.await(stopping)
	}
	exit := agent.Exit{Code: agent.ExitFailed}
	switch err := errors.Join(netErr, err); {
	case err != nil:
		exit.Message = err.Error()
	case stopping.Err() != nil:
		exit.Message = "the VM was stopped before its program started"
	default:
		context.AfterFunc(stopping, func() { ns.stopInit(c, stop.expired) })
		command.Env = slices.Concat(command.Env, secrets.variables())
		exit = program.Run(command, ns.startInit)
		exit.OutOfMemory = stopping.Err() == nil && container.KilledForMemory()
	}
	c.Leave()
	switch ns.endSignal() { // reboot(2) reports its command to the parent of a PID namespace
	case syscall.SIGHUP:
		pid1.Reset()
	case syscall.SIGINT:
		exit.Code = 0
	}
	if exit.Message != "" {
		fmt.Fprintf(agent.LogWriter{To: log, Stderr: true}, "blixard: %s\n", exit.Message)
	}
	if portErr == nil {
		_ = json.NewEncoder(exitPort).Encode(exit)
	}
	program.Finish(stopping, exit)
	_, _ = printk.WriteString("0") // keeps "reboot: Power down" out of the program's log
	pid1.PowerOff()
}

// isSystemd reports whether the program of a guest is probably systemd.
func isSystemd(c *container.Config) bool {
	name := filepath.Base(c.Argv[0])
	return name == "init" || name == "systemd"
}

// refresher returns what updates a restored guest. A clone has another name and other addresses.
func refresher(c *container.Config, interfaces *pid1.Interfaces) func(agent.Restored) (time.Duration, error) {
	return func(r agent.Restored) (time.Duration, error) {
		if c.FixedHostname {
			r.Name = ""
		}
		step, err := pid1.RefreshAfterRestore(r)
		changed, netErr := interfaces.Configure(r.Nets)
		if len(changed) > 0 {
			err = errors.Join(err, c.UpdateNames(r.Name, r.Nets))
		}
		return step, errors.Join(err, netErr)
	}
}

// namespace is the PID namespace of a container image. The image's program is process 1 there, which
// systemd requires. When it exits, the kernel kills all other processes in the namespace.
type namespace struct {
	ready   chan struct{} // closed when init runs
	init    *exec.Cmd
	file    *os.File
	options container.Options
}

// startInit starts the first process. Only a process in the namespace can mount its /proc, so the
// launcher runs first.
func (n *namespace) startInit(cmd *exec.Cmd) error {
	outerProc, err := os.Open("/proc")
	if err != nil {
		return err
	}
	defer outerProc.Close()
	cmd.SysProcAttr.Cloneflags = unix.CLONE_NEWPID
	if err := startLauncher(cmd, launch{First: true, Init: n.options.Init, Limits: n.options.Limits, Cgroup: container.MainCgroup}); err != nil {
		return err
	}
	if fd, err := unix.Openat(int(outerProc.Fd()), fmt.Sprintf("%d/ns/pid", cmd.Process.Pid), unix.O_RDONLY|unix.O_CLOEXEC, 0); err == nil {
		n.file = os.NewFile(uintptr(fd), "PID namespace")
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
		runtime.LockOSThread() // and never unlocked, so that the changed thread ends with this goroutine
		if err := unix.Setns(int(n.file.Fd()), unix.CLONE_NEWPID); err != nil {
			started <- fmt.Errorf("enter the namespace of the main program: %v", err)
			return
		}
		if limits := n.options.Limits; limits.IsZero() {
			started <- cmd.Start()
		} else {
			started <- startLauncher(cmd, launch{Limits: limits, Cgroup: container.CommandCgroup})
		}
	}()
	return <-started
}

// stopInit sends the stop signal, and SIGKILL when the grace period has expired.
func (n *namespace) stopInit(c *container.Config, expired context.Context) {
	<-n.ready
	context.AfterFunc(expired, func() { _ = n.init.Process.Kill() })
	if expired.Err() != nil {
		return
	}
	go unix.Sync()
	signal := cmp.Or(agent.ParseSignal(c.StopSignal), syscall.SIGTERM)
	if !initHandles(signal) {
		// Either the program is in sigwait, or it is still starting and the kernel drops this signal.
		_ = n.init.Process.Signal(signal)
		for handled := false; !handled; handled = initHandles(signal) {
			time.Sleep(200 * time.Millisecond)
		}
	}
	_ = n.init.Process.Signal(signal)
}

// initHandles reports whether the first process catches or blocks a signal.
func initHandles(signal syscall.Signal) bool {
	status, _ := os.ReadFile("/proc/1/status")
	for line := range strings.Lines(string(status)) {
		if name, value, _ := strings.Cut(line, ":"); name == "SigCgt" || name == "SigBlk" {
			if mask, _ := strconv.ParseUint(strings.TrimSpace(value), 16, 64); mask&(1<<(signal-1)) != 0 {
				return true
			}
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
