package vm

import (
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type buildCmd struct {
	Names    []string `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	Refresh  bool     `help:"Rebuild a NixOS spec with the present pins, and the newest version of other inputs."`
	Prebuild *uint32  `placeholder:"N" help:"Number of additional hosts that keep the build ready."`
	Now      bool     `help:"Restart the VMs with the new build."`
}

func (c *buildCmd) Run(cli *cmdclient.Client) error {
	if c.Now && !c.Refresh {
		return failure.Usagef("--now needs --refresh; 'blixard vm restart' restarts a VM with its newest build")
	}

	build := func(id, name string) (*blixardv1.VM, error) {
		return cli.API.VM.BuildVM(cli.Context(), &blixardv1.BuildVMRequest{
			RequestId: id,
			Name:      name,
			Refresh:   c.Refresh,
			Prebuild:  c.Prebuild,
			Restart:   c.Now,
		})
	}
	goal := func(vm *blixardv1.VM) []blixardv1.VMCondition {
		if c.Prebuild != nil {
			return append(upToDate(vm), blixardv1.VMCondition_VM_CONDITION_PREBUILT)
		}
		return upToDate(vm)
	}
	return cli.ChangeVMs("build", c.Names, nil, build, goal)
}
