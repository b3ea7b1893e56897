//go:build linux && amd64

package main

import (
	"context"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/container"
)

// secrets are the secrets of a container image's program, which starts only after they have arrived.
type secrets struct {
	config  *container.Config
	arrived chan struct{}
	env     []string // set before arrived is closed
	err     error    // set before arrived is closed
}

func newSecrets(c *container.Config) *secrets {
	s := &secrets{config: c, arrived: make(chan struct{})}
	if !c.AwaitSecrets {
		close(s.arrived)
	}
	return s
}

// receive is agent.Server.Secrets. A failure becomes the exit of the program, which its user sees.
func (s *secrets) receive(list []agent.Secret) error {
	if !s.config.AwaitSecrets {
		return nil // the guest has moved here, and its spec has changed since its start
	}
	defer close(s.arrived)

	s.env, s.err = agent.SecretVariables(list)
	if s.err != nil {
		return nil
	}
	s.err = s.config.WithWritableRoot(func() error { return s.writeFiles(list) })
	return nil
}

func (s *secrets) writeFiles(list []agent.Secret) error {
	// systemd would mount its own /run over the secrets.
	if s.config.RunsSystemd() {
		if err := agent.EnsureInMemory("/run"); err != nil {
			return err
		}
	}
	return agent.WriteSecrets(list)
}

// variables is agent.Server.SecretEnv.
func (s *secrets) variables() []string {
	<-s.arrived
	return s.env
}

// await returns when the secrets are in place, or the VM is stopping.
func (s *secrets) await(stopping context.Context) error {
	select {
	case <-s.arrived:
		return s.err
	case <-stopping.Done():
		return nil
	}
}
