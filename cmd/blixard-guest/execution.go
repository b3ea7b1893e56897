//go:build linux && amd64

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/pid1"
)

// clientTimeout is how long a program waits for the client that has created its VM.
const clientTimeout = time.Minute

// execution is one start of a container.
type execution struct {
	supervisor *supervisor
	container  *supervisedContainer
	program    *agent.Main
	stop       *stopper

	prepared chan struct{}
	sandbox  *container.Sandbox // set before prepared is closed; nil after a failure
	first    *exec.Cmd          // the main program or its init, once it has started
	exited   chan struct{}
}

// newExecution returns the next start of a container, which the caller runs. The call needs mu if the server is enabled.
func (s *supervisor) newExecution(ctr *supervisedContainer, start agent.Start) *execution {
	e := &execution{
		supervisor: s,
		container:  ctr,
		program:    agent.NewMain(containerLog{s.log, ctr.Name}),
		stop:       newStopper(s.stop.expired),
		prepared:   make(chan struct{}),
		exited:     make(chan struct{}),
	}
	e.program.KeepInput = ctr.KeepInput

	ctr.newest = e
	ctr.state = agent.ContainerState{Name: ctr.Name, Start: start, Phase: agent.Starting}
	s.announceChange()
	return e
}

// run returns when all processes of the container have ended, and their data is durable.
func (e *execution) run() agent.Exit {
	s := e.supervisor
	defer e.stop.expire() // releases the contexts
	defer context.AfterFunc(s.stop.requested, e.stopAfterDependents)()

	exit := e.runProgram()
	isRequested := e.stop.isRequested() || s.stop.isRequested()
	if e.sandbox != nil {
		exit.OutOfMemory = !isRequested && e.sandbox.KilledForMemory()

		// The cluster never repeats a job that has succeeded.
		if err := e.sandbox.Close(); err != nil {
			s.log.printError(e.container.Name, err.Error())
			exit.Code = cmp.Or(exit.Code, abi.ExitFailed)
		}
	}
	if exit.Message != "" {
		s.log.printError(e.container.Name, exit.Message)
	}

	e.setState(func(state *agent.ContainerState) {
		state.Phase = agent.Exited
		state.Exit = exit
		state.StopRequested = isRequested
	})
	close(e.exited)
	return exit
}

func (e *execution) setState(change func(*agent.ContainerState)) {
	s := e.supervisor
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&e.container.state)
	s.announceChange()
}

func (e *execution) runProgram() agent.Exit {
	err := e.prepare()
	close(e.prepared)

	// The client also gets the reason of a failure.
	if e.container.AwaitClient {
		e.awaitClient()
	}
	if e.stop.isRequested() || e.supervisor.stop.isRequested() {
		return agent.Exit{Code: abi.ExitFailed, Message: "the container was stopped before its program started"}
	}
	if err != nil {
		exit := agent.Exit{Code: abi.ExitFailed, Message: err.Error()}
		if disk, ok := errors.AsType[*container.DiskError](err); ok {
			exit.DiskFault = &disk.Fault
		}
		return exit
	}

	var command agent.Command
	if e.container.Terminal {
		command.Terminal = &agent.Size{Rows: 24, Columns: 80}
	}
	defer context.AfterFunc(e.stop.expired, e.sandbox.Kill)()
	return e.program.Run(command, mainEnvironment{Sandbox: e.sandbox, onStart: e.noteStart})
}

func (e *execution) prepare() error {
	s := e.supervisor
	ctr := e.container
	options, err := s.startOptionsFor(e.stop.requested, ctr)
	if err != nil {
		return err
	}
	if ctr.PIDOf != ctr.Name {
		options.PIDOwner, err = s.findSandbox(e.stop.requested, ctr.PIDOf)
		if err != nil {
			return fmt.Errorf("share the processes of %s: %w", ctr.PIDOf, err)
		}
	}

	e.sandbox, err = s.guest.NewSandbox(ctr.Container, options)
	return err
}

// awaitClient returns when a client has attached, the container is stopping, or clientTimeout has passed.
func (e *execution) awaitClient() {
	select {
	case <-e.program.Attached():
	case <-e.stop.requested.Done():
	case <-time.After(clientTimeout):
	}
}

func (e *execution) noteStart(first *exec.Cmd) {
	e.first = first
	context.AfterFunc(e.stop.requested, func() { stopProgram(e.stop.expired, first.Process, e.container.StopSignal) })
	e.setState(func(state *agent.ContainerState) { state.Phase = agent.Running })
	pid1.MarkTime("program started")
}

// endSignal returns the signal that has ended the first process, or a negative number.
func (e *execution) endSignal() syscall.Signal {
	if e.first == nil {
		return -1
	}
	return e.first.ProcessState.Sys().(syscall.WaitStatus).Signal()
}
