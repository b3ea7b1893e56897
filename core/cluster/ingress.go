package cluster

import (
	"cmp"

	"github.com/blixard/blixard/core/network"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Ingress returns the VM that serves the domains as WithDerivedStatus does, or nil.
func (s *State) Ingress() *logv1.VM {
	for _, replica := range s.replicasOf(bootspec.IngressService, "") {
		if !replica.Deleting {
			return replica
		}
	}
	return nil
}

// Claims is network.Index.Claims.
func (s *State) Claims(domains ...string) []network.Claim { return s.addresses.Claims(domains...) }

// projectAfter returns the project that a VM has after this entry. A VM joins its project only after all checks.
func (tx *tx) projectAfter(vm *logv1.VM) string {
	return cmp.Or(vm.Project, tx.cmd.Project, tx.restoredProject)
}

// IngressAddresses returns the floating addresses that follow the ingress, and have a host.
func (s *State) IngressAddresses() (list []string) {
	for _, floating := range s.FloatingAddresses() {
		if s.hasHolder(floating.Address) && network.FollowedService(floating) == bootspec.IngressService {
			list = append(list, floating.Address)
		}
	}
	return list
}
