package storage

import (
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// KernelCmd is 'blixard kernel'.
type KernelCmd struct {
	List kernelListCmd `cmd:"" aliases:"ls" help:"List the kernels for VMs with container images."`
	Use  kernelUseCmd  `cmd:"" help:"Choose the current kernel, which a VM gets when you create, start or restart it."`

	Outdated kernelOutdatedCmd `cmd:"" help:"List the started VMs that lack the current kernel or agent."`
	Upgrade  kernelUpgradeCmd  `cmd:"" help:"Restart the outdated VMs one at a time, and stop at the first that is not healthy."`
}

type kernelListCmd struct{}

func (c *kernelListCmd) Run(cli *cmdclient.Client) error {
	r, err := cli.API.Image.ListKernels(cli.Context(), &blixardv1.ListKernelsRequest{})
	if err != nil {
		return err
	}
	return cli.Print(r, kernelTable(r.GetKernels()...))
}

type kernelUseCmd struct {
	Version string `arg:"" help:"Version of the kernel, as 'blixard kernel list' shows it, or newest."`
}

func (c *kernelUseCmd) Run(cli *cmdclient.Client) error {
	if c.Version == "newest" {
		c.Version = ""
	}
	return cli.RunChange(func(id string) error {
		r, err := cli.API.Image.SetKernel(cli.Context(), &blixardv1.SetKernelRequest{RequestId: id, Version: c.Version})
		if err != nil {
			return err
		}
		return cli.Print(r, kernelTable(r))
	})
}

func kernelTable(kernels ...*blixardv1.GuestKernel) output.Table {
	table := output.Table{Head: []string{"VERSION", "DISTRIBUTION", "CURRENT", "KERNEL", "INITRD", "AGE"}}
	for i, kernel := range kernels {
		used := ""
		if kernel.GetPinned() {
			used = "yes (pinned)"
		} else if i == 0 {
			used = "yes (newest)"
		}
		table.AddRow(kernel.GetVersion(),
			kernel.GetVersion(),
			kernel.GetDistribution(),
			used,
			output.Bytes(kernel.GetKernel().GetSizeBytes()),
			output.Bytes(kernel.GetInitrd().GetSizeBytes()),
			output.Age(kernel.GetCreateTime()),
		)
	}
	return table
}
