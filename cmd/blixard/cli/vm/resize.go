package vm

import (
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type resizeCmd struct {
	Name string `arg:"" help:"Name of the VM." predictor:"vm"`

	SizeFlags
	Now    bool `help:"Restart the VM now."`
	DryRun bool `help:"Check the request, and change nothing."`
}

func (*resizeCmd) Help() string {
	return "A missing flag leaves its size unchanged. " +
		"Memory changes at once, up to the amount at the last start. All else takes effect at the next start."
}

// Run updates the memory and vCPUs of a VM, and waits for the part of the change that needs no
// restart.
func (c *resizeCmd) Run(cli *cmdclient.Client) error {
	if c.Memory == nil && c.MemoryReservation == nil && c.Cpus == nil {
		return nothingToChange(c.Name, c.Now, "set --memory or --cpus")
	}
	vm, err := cli.GetVM(c.Name)
	if err != nil {
		return err
	}
	d := draft.Of(vm)
	if err := c.applySizes(d); err != nil {
		return err
	}

	resize := func(id, _ string) (*blixardv1.VM, error) { return update(cli, id, d, c.DryRun, c.Now) }
	if c.DryRun {
		return validateVMs(cli, "changed", []string{c.Name}, func(string) error { return nil }, resize)
	}
	return cli.ChangeVMs("resize", []string{c.Name}, nil, resize, func(vm *blixardv1.VM) []blixardv1.VMCondition {
		return append(upToDate(vm), blixardv1.VMCondition_VM_CONDITION_RESIZED)
	})
}
