package network

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/mark"
)

// A domain has no record. It belongs to the service, or else to the VM, whose newest spec has it. Unlike a port, it stays
// with a stopped VM, because its visitors must not reach another program.
//
// The paths of one name may have several owners, but only within one project. Browsers treat a name as one origin, so the
// program at one path can read the cookies and the pages of all others.

// Claim is a domain of a VM, or of a container of a pod.
type Claim struct {
	Domain bootspec.Domain
	// Claimant is VM or VM/CONTAINER. Service and Project may be empty.
	Claimant, Service, Project string
}

// Owner returns the service, or else the VM or container.
func (c Claim) Owner() string { return cmp.Or(c.Service, c.Claimant) }

// key returns the key in Index.claims.
func (c Claim) key() string { return c.Domain.Name + " " + c.Domain.Path + " " + c.Claimant }

func (c Claim) conflictsWith(other Claim) bool {
	sameService := c.Service != "" && c.Service == other.Service
	if c.Domain.Name != other.Domain.Name || c.Claimant == other.Claimant || sameService {
		return false
	}

	sameProject := c.Project != "" && c.Project == other.Project
	return c.Domain.Path == other.Domain.Path || !sameProject
}

// Claims returns the claims of some names in their order, or without arguments those of all names, sorted.
func (x *Index) Claims(domains ...string) (list []Claim) {
	if len(domains) == 0 {
		return x.claims.Values()
	}
	for _, domain := range domains {
		x.claims.Ascend(domain+" ", func(_ string, claim Claim) bool {
			if claim.Domain.Name == domain {
				list = append(list, claim)
			}
			return claim.Domain.Name == domain
		})
	}
	return list
}

// claimants returns the containers of a VM, which may be nil, if any of them has a domain.
func claimants(vm *logv1.VM) []*logv1.VM {
	if vm.GetDeleting() || len(vmspec.DomainNames(vm.GetSpec())) == 0 {
		return nil
	}
	return record.Containers(vm)
}

func claimsOf(containers ...*logv1.VM) (list []Claim) {
	for _, container := range containers {
		for _, domain := range bootspec.Domains(container.Spec) {
			list = append(list, Claim{Domain: domain, Claimant: container.Name, Service: container.Spec.Service, Project: container.Project})
		}
	}
	return list
}

func (x *Index) updateClaims(old, now *logv1.VM) {
	for _, claim := range claimsOf(claimants(old)...) {
		x.claims.Delete(claim.key())
	}
	for _, claim := range claimsOf(claimants(now)...) {
		x.claims.Set(claim.key(), claim)
	}
}

// CheckDomains returns an error if a VM with its attachments can't have the domains of its spec. project is the one
// that the VM has after this entry of the log.
func (x *Index) CheckDomains(vm *logv1.VM, project string) *logv1.Error {
	var earlier []Claim // of the earlier containers of a pod
	for _, container := range claimants(vm) {
		_, containerName := bootspec.SplitName(container.Name)
		current := head(container.Attachments, len(container.Spec.NetworkInterfaces()))

		for i, claim := range claimsOf(container) {
			field := vmspec.ContainerField(vm.Spec, containerName, vmspec.DomainField(i))
			if !slices.ContainsFunc(current, IsRouted) {
				return text.FailedPrecondition(field, text.DomainNeedsNetwork, container.Name)
			}

			claim.Project = project
			others := append(x.claimsOfOtherVMs(claim.Domain.Name, vm.Name), earlier...)
			if err := checkClaim(field, claim, others); err != nil {
				return err
			}
			earlier = append(earlier, claim)
		}
	}
	return nil
}

func checkClaim(field string, claim Claim, others []Claim) *logv1.Error {
	for _, other := range others {
		if claim.conflictsWith(other) && claim.Domain.Path == other.Domain.Path {
			mark.Reach("domains: a second owner claims a domain")
			mark.ReachIf(claim.Service == "" && other.Service == "", "domains: two VMs without a service claim one domain")
			return text.FailedPrecondition(field, text.DomainIsClaimed, claim.Domain.Route(), other.Owner())
		}
	}

	if i := slices.IndexFunc(others, claim.conflictsWith); i >= 0 {
		return text.FailedPrecondition(field, text.DomainOfOtherProject, claim.Domain.Route(), others[i].Owner(), others[i].Domain.Route())
	}
	return nil
}

// claimsOfOtherVMs returns the claims of a name, except those of one VM.
func (x *Index) claimsOfOtherVMs(name, vm string) []Claim {
	return slices.DeleteFunc(x.Claims(name), func(claim Claim) bool {
		claimant, _ := bootspec.SplitName(claim.Claimant)
		return claimant == vm
	})
}

// domainRows returns Endpoint.domains.
func domainRows(spec *blixardv1.VMSpec) (rows []string) {
	for _, domain := range bootspec.Domains(spec) {
		rows = append(rows, domain.String())
	}
	return rows
}

// errPortOfIngress explains a conflict about a port of vm if the ingress is one of the two sides, and otherwise returns nil.
func errPortOfIngress(field string, port *blixardv1.PortForward, vm *logv1.VM, other publication) *logv1.Error {
	switch bootspec.IngressService {
	case other.service:
		httpPort := port.GuestPort
		if httpPort == bootspec.HTTPSPort {
			httpPort = bootspec.HTTPPort
		}
		return text.FailedPrecondition(field, text.PortOfIngress, other.ports.HostPort, httpPort)
	case vm.Spec.Service:
		publisher, _ := bootspec.SplitName(other.vm)
		return text.FailedPrecondition(field, text.PortBlocksIngress, port.HostPort, publisher)
	}
	return nil
}

// FollowedService returns the service that an address follows. The default is the ingress, which need not exist.
func FollowedService(floating *logv1.FloatingAddress) string {
	return cmp.Or(floating.Service, bootspec.IngressService)
}
