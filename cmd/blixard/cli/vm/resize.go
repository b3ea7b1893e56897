package vm

import (
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/specfile"
)

type resizeCmd struct {
	Name         string         `arg:"" help:"Name of the VM." predictor:"vm"`
	Memory       *specfile.Size `placeholder:"SIZE" help:"Memory, such as 2GiB. Takes effect at once up to the amount at the last start."`
	Cpus         *uint32        `aliases:"vcpus" placeholder:"N" help:"Number of vCPUs. Takes effect at the next start."`
	Restart      bool           `help:"Restart the VM now."`
	ValidateOnly bool           `help:"Validate the request without changing anything."`
}

// Run updates the memory and vCPUs of a VM, and waits for the part of the change that needs no
// restart.
func (c *resizeCmd) Run(s *session.Session) error {
	if c.Memory == nil && c.Cpus == nil {
		return failure.Usagef("nothing to change: set --memory or --cpus")
	}
	vm, err := s.GetVM(c.Name)
	if err != nil {
		return err
	}
	d := draft.Of(vm)
	draft.SetIfGiven(&d.Spec.MemoryBytes, (*uint64)(c.Memory))
	draft.SetIfGiven(&d.Spec.Vcpus, c.Cpus)
	resize := func(id, _ string) (*blixardv1.VM, error) { return update(s, id, d, c.ValidateOnly, c.Restart) }
	if c.ValidateOnly {
		return validateVMs(s, "changed", []string{c.Name}, func(string) error { return nil }, resize)
	}
	return s.ChangeVMs("resize", []string{c.Name}, nil, resize, func(vm *blixardv1.VM) []blixardv1.VMCondition {
		return append(upToDate(vm), blixardv1.VMCondition_VM_CONDITION_RESIZED)
	})
}
