package main

import (
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Run updates the memory and vCPUs of a VM, and waits for the part of the change that needs no
// restart.
func (c *VMResizeCmd) Run(s *session) error {
	if c.Memory == nil && c.Cpus == nil {
		return failure.Usagef("nothing to change: set --memory or --cpus")
	}
	vm, err := s.getVM(c.Name)
	if err != nil {
		return err
	}
	d, err := draftOf(vm)
	if err != nil {
		return err
	}
	setIfGiven(&d.spec.MemoryMib, c.Memory)
	setIfGiven(&d.spec.Vcpus, c.Cpus)
	resize := func(id, _ string) (vmResponse, error) { return s.updateVM(id, d, c.ValidateOnly, c.Restart) }
	if c.ValidateOnly {
		return s.validateVMs("changed", []string{c.Name}, func(string) error { return nil }, resize)
	}
	return s.changeVMs("resize", []string{c.Name}, nil, resize, func(vm *blixardv1.VM) []blixardv1.VMCondition {
		return append(upToDate(vm), blixardv1.VMCondition_VM_CONDITION_RESIZED)
	})
}

// memoryNotes returns a note if the memory of a guest differs from its spec.
func memoryNotes(v *blixardv1.VM) []string {
	if m := v.GetStatus().GetMemoryMessage(); m != "" {
		return []string{"Memory: " + m}
	}
	return nil
}
