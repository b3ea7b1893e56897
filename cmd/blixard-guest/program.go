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
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/pid1"
)

// clientTimeout is how long a program waits for the client that has created its VM.
const clientTimeout = time.Minute

// guest has what the agent prepares without the configuration of its program.
type guest struct {
	log, exitPort io.Writer
	printk        *os.File
	interfaces    pid1.Interfaces
	system        container.System
	standby       *standby
	server        *agent.Server
	err           error // of the preparation
}

func prepareGuest(out *pid1.Console, p boot.Params, token string) *guest {
	g := &guest{log: out.File, exitPort: io.Discard, server: &agent.Server{Ready: make(chan struct{})}}
	if port, err := pid1.OpenOutput(p, container.LogPort, token); err == nil {
		g.log = port
	}
	if port, err := pid1.OpenOutput(p, container.ExitPort, token); err == nil {
		g.exitPort = port
	}
	g.printk, _ = os.OpenFile("/proc/sys/kernel/printk", os.O_WRONLY, 0) // while /proc is certain to exist
	_, _ = g.printk.WriteAt([]byte("4"), 0)                              // the log shows errors from now on, such as a lack of memory
	_ = os.RemoveAll("/modules")                                         // they are loaded, and their files use memory
	var errs [3]error
	_, errs[0] = g.interfaces.Configure([]boot.Net{pid1.Loopback})
	g.system, errs[1] = container.Prepare()
	g.standby, errs[2] = startStandby() // inherits the limits of Prepare
	g.err = errors.Join(errs[:]...)
	runtime.GOMAXPROCS(max(4, runtime.NumCPU())) // so that no goroutine waits for the monitor while another blocks in a system call
	slowMonitor(os.Getpid())
	return g
}

// runProgram runs the program of a container image, and then ends the guest.
func (g *guest) runProgram(p boot.Params, c *container.Config, pressed <-chan pid1.Press) {
	stop := newStopper()
	stopping := stop.requested
	go func() {
		for range pressed {
			// The host kills the whole VM at the end of the grace period, so some of it is reserved for writing cached data.
			stop.begin(c.StopGrace - min(c.StopGrace/4, 5*time.Second))
		}
	}()
	_, netErr := g.interfaces.Configure(p.Nets.List())
	pid1.MarkTime("network configured")
	log := g.log
	err := g.err
	if err == nil {
		_, err = c.Enter(g.system, p, func(err error) { fmt.Fprintf(abi.LogWriter{To: log, Stderr: true}, "blixard: warning: %v\n", err) })
	}
	pid1.MarkTime("image mounted")

	ns := &namespace{ready: make(chan struct{}), options: c.Options, standby: g.standby}
	program := agent.NewMain(log)
	command := agent.Command{Argv: c.Argv, Env: append([]string{"HOSTNAME=" + c.Hostname}, c.Env...), Dir: c.Dir, User: c.User, Groups: c.Groups}
	if c.RunsSystemd() {
		command.Env = append([]string{"container=blixard"}, command.Env...) // systemd before version 248 ignores /.dockerenv
	}
	secrets := newSecrets(c)
	s := g.server
	s.Defaults = command
	s.Start = ns.startInside
	s.Main = program
	s.Stop = stop.setGrace
	s.Restored, s.Freezer, s.Secrets, s.SecretEnv = refresher(c, &g.interfaces), pid1.FileSystems{Hidden: c.WritableLayer()}, secrets.receive, secrets.variables
	close(s.Ready)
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
	exit := agent.Exit{Code: abi.ExitFailed}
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
		fmt.Fprintf(abi.LogWriter{To: log, Stderr: true}, "blixard: %s\n", exit.Message)
	}
	_ = json.NewEncoder(g.exitPort).Encode(exit)
	program.Finish(stopping, exit)
	_, _ = g.printk.WriteString("0") // keeps "reboot: Power down" out of the program's log
	pid1.PowerOff()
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
	standby *standby
	options container.Options
}

// startInit starts the first process. Only a process in the namespace can mount its /proc, so the
// launcher runs first.
func (n *namespace) startInit(cmd *exec.Cmd) error {
	if err := n.standby.launch(cmd, launch{First: true, Init: n.options.Init, Limits: n.options.Limits, Cgroup: container.MainCgroup}); err != nil {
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
		if err := unix.Setns(int(n.standby.namespace.Fd()), unix.CLONE_NEWPID); err != nil {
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
	signal := cmp.Or(abi.ParseSignal(c.StopSignal), syscall.SIGTERM)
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
