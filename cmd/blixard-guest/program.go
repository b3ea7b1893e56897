//go:build linux && amd64

package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime"
	"slices"
	"syscall"
	"time"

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

// The levels of the kernel's messages on the console; see syslog(2).
const (
	printkErrors  = "4"
	printkNothing = "0"
)

// prepareGuest takes the steps that precede the program's configuration. A failure is stored in the result, and
// becomes the exit of the program.
func prepareGuest(out *pid1.Console, params boot.Params, token string) *guest {
	g := &guest{log: out.File, exitPort: io.Discard, server: &agent.Server{Ready: make(chan struct{})}}
	if port, err := pid1.OpenOutput(params, container.LogPort, token); err == nil {
		g.log = port
	}
	if port, err := pid1.OpenOutput(params, container.ExitPort, token); err == nil {
		g.exitPort = port
	}

	// The log shows the kernel's errors from now on, such as a lack of memory. The file is opened while /proc is
	// certain to exist. The program also runs if one of these steps fails.
	g.printk, _ = os.OpenFile("/proc/sys/kernel/printk", os.O_WRONLY, 0)
	_, _ = g.printk.WriteAt([]byte(printkErrors), 0)
	_ = os.RemoveAll("/modules") // they are loaded, and their files use memory

	var loopbackErr, systemErr, standbyErr error
	_, loopbackErr = g.interfaces.Configure([]boot.Net{pid1.Loopback})
	g.system, systemErr = container.Prepare()
	g.standby, standbyErr = startStandby() // inherits the limits of Prepare
	g.err = errors.Join(loopbackErr, systemErr, standbyErr)

	// With spare processors, no goroutine waits for the slow monitor while another blocks in a system call.
	runtime.GOMAXPROCS(max(4, runtime.NumCPU()))
	slowMonitor(os.Getpid())
	return g
}

// execution is the one run of a container image's program.
type execution struct {
	config    *container.Config
	command   agent.Command
	program   *agent.Main
	namespace *namespace
	secrets   *secrets
	stop      *stopper
}

// runProgram runs the program of a container image, and then ends the guest. After a failure of the setup, the
// agent still serves its clients, and reports that failure as the exit of the program.
func (g *guest) runProgram(params boot.Params, config *container.Config, pressed <-chan pid1.Press) {
	stop := newStopper()
	go stop.followButton(pressed, config.StopGrace)

	_, netErr := g.interfaces.Configure(params.Nets.List())
	pid1.MarkTime("network configured")
	imageErr := g.enterImage(params, config)
	pid1.MarkTime("image mounted")

	e := &execution{
		config:    config,
		command:   commandOf(config),
		program:   agent.NewMain(g.log),
		namespace: &namespace{ready: make(chan struct{}), options: config.Options, standby: g.standby},
		secrets:   newSecrets(config),
		stop:      stop,
	}
	g.enableServer(e)
	e.program.KeepInput = config.KeepInput

	if config.AwaitClient {
		e.awaitClient()
	}
	var secretsErr error
	if imageErr == nil {
		secretsErr = e.secrets.await(stop.requested)
	}

	if err := errors.Join(netErr, imageErr, secretsErr); err != nil {
		g.end(e, agent.Exit{Code: abi.ExitFailed, Message: err.Error()})
		return
	}
	g.end(e, e.run())
}

// enterImage makes the image the root directory, unless the preparation has failed.
func (g *guest) enterImage(params boot.Params, config *container.Config) error {
	if g.err != nil {
		return g.err
	}
	warn := func(err error) { g.printError("warning: " + err.Error()) }
	_, err := config.Enter(g.system, params, warn)
	return err
}

// printError adds a line of the agent to the program's standard error.
func (g *guest) printError(message string) {
	fmt.Fprintf(abi.LogWriter{To: g.log, Stderr: true}, "blixard: %s\n", message)
}

// commandOf returns the program of an image, without its terminal and its secrets.
func commandOf(config *container.Config) agent.Command {
	var env []string
	if config.RunsSystemd() {
		env = append(env, "container=blixard") // systemd before version 248 ignores /.dockerenv
	}
	env = append(env, "HOSTNAME="+config.Hostname)
	env = append(env, config.Env...)
	return agent.Command{Argv: config.Argv, Env: env, Dir: config.Dir, User: config.User, Groups: config.Groups}
}

// enableServer connects the agent's server with the program, and lets it serve requests.
func (g *guest) enableServer(e *execution) {
	g.server.Defaults = e.command
	g.server.Start = e.namespace.startInside
	g.server.Main = e.program
	g.server.Stop = e.stop.setGrace
	g.server.Restored = refresher(e.config, &g.interfaces)
	g.server.Freezer = pid1.FileSystems{Hidden: e.config.WritableLayer()}
	g.server.Secrets = e.secrets.receive
	g.server.SecretEnv = e.secrets.variables
	close(g.server.Ready)
}

// awaitClient returns when a client has attached, the VM is stopping, or clientTimeout has passed.
func (e *execution) awaitClient() {
	select {
	case <-e.program.Attached():
	case <-e.stop.requested.Done():
	case <-time.After(clientTimeout):
	}
}

// run starts the program, and returns when it has exited.
func (e *execution) run() agent.Exit {
	stopping := e.stop.requested
	if stopping.Err() != nil {
		return agent.Exit{Code: abi.ExitFailed, Message: "the VM was stopped before its program started"}
	}
	context.AfterFunc(stopping, func() { e.namespace.stopInit(e.config, e.stop.expired) })

	command := e.command
	command.Env = slices.Concat(command.Env, e.secrets.variables())
	if e.config.Terminal {
		command.Terminal = &agent.Size{Rows: 24, Columns: 80}
	}

	exit := e.program.Run(command, e.namespace.startInit)
	exit.OutOfMemory = stopping.Err() == nil && container.KilledForMemory()
	return exit
}

// end reports the exit of the program, and powers the guest off. If the program has asked for a reboot, end
// resets the guest instead.
func (g *guest) end(e *execution, exit agent.Exit) {
	e.config.Leave()

	// In a PID namespace, reboot(2) ends the first process with a signal that stands for its command.
	switch e.namespace.endSignal() {
	case syscall.SIGHUP: // restart
		pid1.Reset()
	case syscall.SIGINT: // halt or power off
		exit.Code = 0
	}

	if exit.Message != "" {
		g.printError(exit.Message)
	}
	_ = json.NewEncoder(g.exitPort).Encode(exit) // the guest must end in any case
	e.program.Finish(e.stop.requested, exit)

	_, _ = g.printk.WriteString(printkNothing) // keeps "reboot: Power down" out of the program's log
	pid1.PowerOff()
}

// refresher returns the function that updates a restored guest. A clone has another name and other addresses.
func refresher(config *container.Config, interfaces *pid1.Interfaces) func(agent.Restored) (time.Duration, error) {
	return func(restored agent.Restored) (time.Duration, error) {
		if config.FixedHostname {
			restored.Name = ""
		}

		clockStep, refreshErr := pid1.RefreshAfterRestore(restored)
		changed, netErr := interfaces.Configure(restored.Nets)
		var namesErr error
		if len(changed) > 0 {
			namesErr = config.UpdateNames(restored.Name, restored.Nets)
		}
		return clockStep, errors.Join(refreshErr, namesErr, netErr)
	}
}
