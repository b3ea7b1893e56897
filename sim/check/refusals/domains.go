package refusals

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
)

// domains has the refusals for the domains of one member of a VM.
func (p *prediction) domains(vm *logv1.VM, spec *blixardv1.VMSpec, rule rule) {
	for _, name := range vmspec.DomainNames(spec) {
		blocks := func(member *logv1.VM) bool { return fit.BlocksDomain(member, spec, name) }
		rule(text.DomainIsClaimed, p.anyVM(func(other *logv1.VM) bool {
			return other.Uid != vm.Uid && slices.ContainsFunc(record.Members(other), blocks)
		}))
	}
}

// domainRights has the refusal of a domain that only an admin may add.
func (p *prediction) domainRights(op any) {
	if !p.isRestricted() {
		return
	}
	hasDomains := func(spec *blixardv1.VMSpec) bool { return len(vmspec.DomainNames(spec)) > 0 }

	switch op := op.(type) {
	case *logv1.CreateVMOp:
		p.must(text.DomainNeedsAdmin, hasDomains(op.Spec))
		for _, nic := range op.Spec.GetInterfaces() {
			p.must(text.DottedNameNeedsAdmin, strings.Contains(strings.Join(nic.Aliases, ""), "."))
		}
	case *logv1.UpdateVMOp:
		p.must(text.DomainNeedsAdmin, !op.Merge && hasDomains(op.Spec) && !hasDomains(p.VM(op.Name).GetSpec()))
	}
}
