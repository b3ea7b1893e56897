package refusals

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/vmm/bootspec"
)

// domains has the refusals for the domains of one container of a VM.
func (p *prediction) domains(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	project := cmp.Or(vm.Project, p.cmd.Project)
	for _, domain := range bootspec.Domains(spec) {
		isBlocked := func(wantsPath bool) bool {
			blocks := func(container *logv1.VM) bool {
				byPath, byProject := fit.BlocksDomain(container, spec.Service, project, domain)
				return (wantsPath && byPath) || (!wantsPath && byProject)
			}
			return p.anyVM(func(other *logv1.VM) bool {
				return other.Uid != vm.Uid && slices.ContainsFunc(record.Containers(other), blocks)
			})
		}
		rule(text.DomainIsClaimed, isBlocked(true))
		rule(text.DomainOfOtherProject, isBlocked(false))
	}
}

// domainRights has the refusals of a domain, an alias or a network that only an admin may add.
func (p *prediction) domainRights(op any) {
	if !p.isRestricted() {
		return
	}
	hasDomains := func(spec *blixardv1.VMSpec) bool { return len(vmspec.DomainNames(spec)) > 0 }

	switch op := op.(type) {
	case *logv1.CreateVMOp:
		p.must(text.DomainNeedsAdmin, hasDomains(op.Spec))
		p.must(text.DottedNameNeedsAdmin, hasDottedAlias(op.Spec))
		p.must(text.NetworkNeedsAdmin, p.JoinsNetworkOfAdmins(op.Spec))
	case *logv1.UpdateVMOp:
		if !op.Merge {
			p.must(text.NetworkNeedsAdmin, p.JoinsNetworkOfAdmins(op.Spec))
		}
		p.must(text.DomainNeedsAdmin, !op.Merge && hasDomains(op.Spec) && !hasDomains(p.VM(op.Name).GetSpec()))
		p.must(text.DottedNameNeedsAdmin, hasDottedAlias(op.Spec) && !hasDottedAlias(p.VM(op.Name).GetSpec()))
	}
}

func hasDottedAlias(spec *blixardv1.VMSpec) bool {
	hasDot := func(alias string) bool { return strings.Contains(alias, ".") }
	return slices.ContainsFunc(spec.GetInterfaces(), func(nic *blixardv1.Interface) bool { return slices.ContainsFunc(nic.Aliases, hasDot) })
}
