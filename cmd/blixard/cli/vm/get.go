package vm

import (
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// showVM prints one VM with its standard notes and those in more.
func showVM(cli *cmdclient.Client, vm *blixardv1.VM, more ...string) error {
	return cli.Print(vm, vmview.Details(vm, more...))
}

type getCmd struct {
	Name  string `arg:"" help:"Name of the VM." predictor:"vm"`
	Spec  bool   `help:"Print the VM as a file for 'vm create -f' and 'vm update -f'."`
	Stale bool   `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *getCmd) Run(cli *cmdclient.Client) error {
	vm, err := cli.API.VM.GetVM(cli.Context(), &blixardv1.GetVMRequest{Name: c.Name, Stale: c.Stale, Rehearse: !c.Spec})
	if err != nil {
		return err
	}

	if c.Spec {
		return printSpecFile(cli, vm)
	}

	var notes []string
	if vm.GetStatus().GetFromTemplate() {
		notes = append(notes, "Started from a template")
	}
	if vm.GetStatus().GetKernel().GetOutdatedTime() != nil {
		notes = append(notes, "The kernel or the agent is outdated: see 'blixard kernel outdated'")
	}
	return showVM(cli, vm, notes...)
}

// printSpecFile prints a VM as a file for 'vm create -f' and 'vm update -f'.
func printSpecFile(cli *cmdclient.Client, vm *blixardv1.VM) error {
	file, err := draft.Of(vm).Marshal()
	if err != nil {
		return err
	}
	_, err = cli.Out.Write(file)
	return err
}
