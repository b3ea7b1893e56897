//go:build linux && amd64

package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/pid1"
)

// supervisor starts and stops the containers of a guest, and is its agent.Containers. It restarts nothing by itself.
type supervisor struct {
	config     *container.Config
	log        *sharedLog
	containers []*supervisedContainer
	stop       *stopper // of the whole VM
	// hasRequestedGrace is set if the host has sent a grace period, which replaces those of the containers.
	hasRequestedGrace atomic.Bool

	oneOffs atomic.Int32 // that run

	booted  chan struct{}
	guest   *container.Guest // set before booted is closed, unless there is a bootErr
	bootErr error

	secretsArrived chan struct{}
	secrets        []agent.Secret // set before secretsArrived is closed

	// mu is never held during a system call.
	mu      sync.Mutex
	changed chan struct{} // replaced at each change of a state
	nets    []boot.Net    // a clone has others than config
}

// supervisedContainer is a container of the guest.
type supervisedContainer struct {
	*container.Container
	interfaces *pid1.Interfaces // set by the boot, if the container owns a network namespace

	// These fields need supervisor.mu.
	hostname string
	state    agent.ContainerState
	newest   *execution // nil before the first start
}

func newSupervisor(config *container.Config, log *sharedLog) *supervisor {
	s := &supervisor{
		config:         config,
		log:            log,
		stop:           newStopper(context.Background()),
		booted:         make(chan struct{}),
		secretsArrived: make(chan struct{}),
		changed:        make(chan struct{}),
		nets:           config.Nets,
	}
	for _, c := range config.Containers {
		s.containers = append(s.containers, &supervisedContainer{Container: c, hostname: c.Hostname, state: agent.ContainerState{Name: c.Name}})
	}
	return s
}

// boot mounts the disks, and configures the interfaces. A failure becomes the exit of each start.
func (s *supervisor) boot(g *guest, params boot.Params) {
	defer close(s.booted)
	if g.err != nil {
		s.bootErr = g.err
		return
	}

	s.guest, s.bootErr = container.NewGuest(s.config, params, g.devices, s.log.warn)
	if s.bootErr != nil {
		return
	}
	pid1.MarkTime("image mounted")

	s.bootErr = s.distributeInterfaces(&g.interfaces)
	pid1.MarkTime("network configured")
}

// receiveSecrets is agent.Server.Secrets. They stay in memory for each start.
func (s *supervisor) receiveSecrets(list []agent.Secret) error {
	s.secrets = list
	close(s.secretsArrived)
	return nil
}

// startOptionsFor waits for the boot and for a container's secrets, and returns the options for a sandbox.
func (s *supervisor) startOptionsFor(ctx context.Context, ctr *supervisedContainer) (options container.StartOptions, err error) {
	<-s.booted
	if s.bootErr != nil {
		return options, s.bootErr
	}
	if ctr.Secrets.Count > 0 {
		if err := await(ctx, s.secretsArrived); err != nil {
			return options, err
		}
		options.Secrets = container.PartOf(s.secrets, ctr.Secrets)
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	options.Hostname = ctr.hostname
	options.Nets = s.nets
	return options, nil
}

func await(ctx context.Context, done <-chan struct{}) error {
	select {
	case <-done:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

func (s *supervisor) findContainer(name string) (*supervisedContainer, error) {
	for _, ctr := range s.containers {
		if ctr.Name == name {
			return ctr, nil
		}
	}
	return nil, fmt.Errorf("the guest was started without the container %q: restart the VM", name)
}

// findExecution returns the newest start of a container, unless that has exited.
func (s *supervisor) findExecution(name string) (*execution, error) {
	ctr, err := s.findContainer(name)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !ctr.isActive() {
		return nil, container.ErrNotRunning
	}
	return ctr.newest, nil
}

func (ctr *supervisedContainer) isActive() bool {
	return ctr.state.Phase == agent.Starting || ctr.state.Phase == agent.Running
}

func (s *supervisor) findSandbox(ctx context.Context, name string) (*container.Sandbox, error) {
	e, err := s.findExecution(name)
	if err != nil {
		return nil, err
	}
	if err := await(ctx, e.prepared); err != nil {
		return nil, err
	}
	if e.sandbox == nil {
		return nil, container.ErrNotRunning
	}
	return e.sandbox, nil
}

// sandboxes returns those of the running containers, without waiting for one that is being prepared.
func (s *supervisor) sandboxes() (list []*container.Sandbox) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ctr := range s.containers {
		if ctr.state.Phase == agent.Running {
			list = append(list, ctr.newest.sandbox)
		}
	}
	return list
}

// findMain is agent.Server.Main. A client that attaches after the exit gets that exit.
func (s *supervisor) findMain(name string) (*agent.Main, error) {
	ctr, err := s.findContainer(name)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if ctr.newest == nil {
		return nil, container.ErrNotRunning
	}
	return ctr.newest.program, nil
}

func (s *supervisor) Find(ctx context.Context, name string) (agent.ExecEnvironment, error) {
	return s.findSandbox(ctx, name)
}

func (s *supervisor) ReadUsage(ctx context.Context, name string) (agent.Usage, error) {
	sandbox, err := s.findSandbox(ctx, name)
	if err != nil {
		return agent.Usage{}, err
	}
	return sandbox.ReadUsage()
}

func (s *supervisor) Start(name string, start agent.Start) error {
	ctr, err := s.findContainer(name)
	if err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if ctr.isActive() || start.Attempt <= ctr.state.Attempt || s.stop.isRequested() {
		return nil
	}
	e := s.newExecution(ctr, start)
	go func() { e.program.Finish(s.stop.requested, e.run()) }()
	return nil
}

func (s *supervisor) Stop(name string, attempt uint32, grace time.Duration) error {
	ctr, err := s.findContainer(name)
	if err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if ctr.isActive() && ctr.state.Attempt == attempt {
		ctr.newest.stop.shortenGrace(grace)
		ctr.state.StopRequested = true
		s.announceChange()
	}
	return nil
}

func (s *supervisor) States() (states []agent.ContainerState, changed <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ctr := range s.containers {
		states = append(states, ctr.state)
	}
	return states, s.changed
}

// announceChange needs mu.
func (s *supervisor) announceChange() {
	close(s.changed)
	s.changed = make(chan struct{})
}

// mainEnvironment is a sandbox as the environment of its main program.
type mainEnvironment struct {
	*container.Sandbox
	onStart func(*exec.Cmd)
}

func (p mainEnvironment) Start(cmd *exec.Cmd) error {
	if err := p.StartMain(cmd); err != nil {
		return err
	}
	p.onStart(cmd)
	return nil
}

func (s *supervisor) CreateOneOff(ctx context.Context, name string) (agent.ExecEnvironment, func() error, error) {
	ctr, err := s.findContainer(name)
	if err != nil {
		return nil, nil, err
	}
	options, err := s.startOptionsFor(ctx, ctr)
	if err != nil {
		return nil, nil, err
	}
	options.OneOff = true

	// Either awaitStop finds this one-off counted, or the one-off finds the stop.
	s.oneOffs.Add(1)
	if s.stop.isRequested() {
		s.oneOffs.Add(-1)
		return nil, nil, errors.New("the VM is stopping")
	}
	sandbox, err := s.guest.NewSandbox(ctr.Container, options)
	if err != nil {
		s.oneOffs.Add(-1)
		return nil, nil, err
	}

	stop := newStopper(s.stop.expired)
	unwatch := context.AfterFunc(s.stop.requested, func() { stop.shortenGrace(ctr.StopGrace) })
	onStart := func(first *exec.Cmd) {
		context.AfterFunc(stop.requested, func() { stopProgram(stop.expired, first.Process, ctr.StopSignal) })
	}
	remove := func() error {
		defer s.oneOffs.Add(-1)
		unwatch()
		stop.expire()
		return sandbox.Close()
	}
	return mainEnvironment{Sandbox: sandbox, onStart: onStart}, remove, nil
}

// Sync writes the cached data of all containers.
func (s *supervisor) Sync() { unix.Sync() }

// Freeze also freezes the disks that containers have mounted themselves. Those come first, because they may be stored in a volume.
func (s *supervisor) Freeze(ctx context.Context) error {
	if err := await(ctx, s.booted); err != nil {
		return err
	}
	freeze := func() error { return pid1.FileSystems{}.Freeze(ctx) }

	for _, sandbox := range s.sandboxes() {
		if sandbox.Confined {
			continue
		}
		err := sandbox.WithFiles(freeze)
		if err != nil && !errors.Is(err, pid1.ErrNothingToFreeze) && !errors.Is(err, container.ErrNotRunning) {
			return err
		}
	}
	return freeze()
}
