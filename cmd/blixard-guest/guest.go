//go:build linux && amd64

package main

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"runtime"
	"syscall"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/pid1"
)

// guest has what the agent prepares without the configuration of its containers.
type guest struct {
	log        sharedLog
	exitPort   io.Writer
	printk     *os.File
	interfaces pid1.Interfaces   // of the agent's network namespace
	devices    map[string]string // of the disks, in a guest from a template
	server     *agent.Server
	err        error // of the preparation
}

// The levels of the kernel's messages on the console; see syslog(2).
const (
	printkErrors  = "4"
	printkNothing = "0"
)

// prepareGuest takes the steps that precede the configuration. A failure is stored in the result, and becomes the exit
// of each program.
func prepareGuest(out *pid1.Console, params boot.Params, token string) *guest {
	g := &guest{log: sharedLog{port: out.File}, exitPort: io.Discard, server: &agent.Server{Ready: make(chan struct{})}}
	if port, err := pid1.OpenOutput(params, container.LogPort, token); err == nil {
		g.log.port = port
	}
	if port, err := pid1.OpenOutput(params, container.ExitPort, token); err == nil {
		g.exitPort = port
	}

	// The log shows the kernel's errors from now on, such as a lack of memory. The programs also run if one of these steps fails.
	g.printk, _ = os.OpenFile("/proc/sys/kernel/printk", os.O_WRONLY, 0)
	_, _ = g.printk.WriteAt([]byte(printkErrors), 0)
	_ = os.RemoveAll("/modules") // they are loaded, and their files use memory

	_, loopbackErr := g.interfaces.Configure([]boot.Net{pid1.Loopback})
	g.err = errors.Join(loopbackErr, container.Prepare())

	// With spare processors, no goroutine waits for the slow monitor while another blocks in a system call.
	runtime.GOMAXPROCS(max(4, runtime.NumCPU()))
	slowMonitor()
	return g
}

// run serves the containers, and then ends the guest: a pod at the request of its host, and another VM with its program.
func (g *guest) run(params boot.Params, config *container.Config, pressed <-chan pid1.Press) {
	g.log.isFramed = config.IsPod()
	s := newSupervisor(config, &g.log)
	go s.followButton(pressed)

	// A pod responds while it fills its volumes, because its host restarts a pod whose agent is silent.
	if config.IsPod() {
		g.enableServer(s)
		s.boot(g, params)
		s.awaitStop()
		g.reportExit(agent.Exit{})
		g.powerOff()
	}

	s.boot(g, params)
	only := s.newExecution(s.containers[0], agent.Start{})
	g.enableServer(s)
	exit := only.run()
	s.shutDown()

	// In a PID namespace, reboot(2) ends the first process with a signal that stands for its command.
	switch only.endSignal() {
	case syscall.SIGHUP: // restart
		pid1.Reset()
	case syscall.SIGINT: // halt or power off
		exit.Code = 0
	}
	g.reportExit(exit)
	only.program.Finish(s.stop.requested, exit)
	g.powerOff()
}

// enableServer connects the agent's server with the containers, and lets it serve requests.
func (g *guest) enableServer(s *supervisor) {
	g.server.Containers = s
	g.server.Main = s.findMain
	g.server.Stop = s.stopWithin
	g.server.Restored = s.refresh
	g.server.Freezer = s
	g.server.Secrets = s.receiveSecrets
	close(g.server.Ready)
}

func (g *guest) reportExit(exit agent.Exit) {
	_ = json.NewEncoder(g.exitPort).Encode(exit) // the guest must end in any case
}

// powerOff never returns.
func (g *guest) powerOff() {
	_, _ = g.printk.WriteString(printkNothing) // keeps "reboot: Power down" out of the program's log
	pid1.PowerOff()
}
