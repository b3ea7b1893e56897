//go:build linux && amd64

package main

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/guest/boot"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/guest/pid1"
)

// distributeInterfaces gives each network namespace its interfaces. own are those of the agent's, which has all at first.
func (s *supervisor) distributeInterfaces(own *pid1.Interfaces) error {
	for _, ctr := range s.containers {
		if ctr.NetworkOf != ctr.Name {
			continue
		}

		ctr.interfaces = own
		if ctr.InPod() {
			ctr.interfaces = new(pid1.Interfaces)
			for i, link := range container.PartOf(s.config.Nets, ctr.Nets) {
				link.Device = fmt.Sprint("eth", i)
				if err := own.MoveTo(s.guest.Network(ctr.Container), link); err != nil {
					return err
				}
			}
		}
	}

	_, err := s.configureInterfaces(s.config.Nets)
	return err
}

// configureInterfaces sets the addresses in all network namespaces, and reports whether one has changed.
func (s *supervisor) configureInterfaces(nets []boot.Net) (hasChanged bool, err error) {
	var errs []error
	for _, ctr := range s.containers {
		if ctr.interfaces == nil {
			continue
		}
		errs = append(errs, s.guest.InNetwork(ctr.Container, func() error {
			changed, err := ctr.interfaces.Configure(append(ctr.AddressedNets(nets), pid1.Loopback))
			hasChanged = hasChanged || len(changed) > 0
			return err
		}))
	}
	return hasChanged, errors.Join(errs...)
}

// refresh is agent.Server.Restored. A clone has other addresses, and another name, which the containers of a pod don't use.
func (s *supervisor) refresh(restored agent.Restored) (time.Duration, error) {
	first := s.containers[0]
	if first.InPod() || first.FixedHostname {
		restored.Name = ""
	}
	clockStep, refreshErr := pid1.RefreshAfterRestore(restored)

	// After a move, the host may know only a newer spec, whose interfaces belong to other containers.
	<-s.booted
	if len(restored.Nets) != len(s.config.Nets) {
		return clockStep, refreshErr
	}

	s.mu.Lock()
	first.hostname = cmp.Or(restored.Name, first.hostname)
	s.nets = restored.Nets
	s.mu.Unlock()

	hasChanged, netErr := s.configureInterfaces(restored.Nets)
	errs := []error{refreshErr, netErr}
	if hasChanged {
		for _, sandbox := range s.sandboxes() {
			errs = append(errs, sandbox.UpdateNames(cmp.Or(restored.Name, sandbox.Hostname), restored.Nets))
		}
	}
	return clockStep, errors.Join(errs...)
}
