package vm

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type acceptShareCmd struct {
	Name  string   `arg:"" help:"Name of the VM." predictor:"vm"`
	Paths []string `arg:"" name:"path" help:"Absolute paths of its shares or images on the host."`
}

func (*acceptShareCmd) Help() string {
	return "A VM waits if one of its shares is in another file system than before, because the right one may not be mounted. " +
		"Use this command after you have moved the data on purpose.\n\n" +
		"A VM that waits then starts, and a stopped one stays stopped."
}

func (c *acceptShareCmd) Run(cli *cmdclient.Client) error {
	paths := cmdclient.CleanPaths(c.Paths)
	question := fmt.Sprintf("Let %s and its backups use what is now at %s, even if that is empty?", c.Name, strings.Join(paths, ", "))
	if err := cli.Confirm(output.OneLine(question)); err != nil {
		return err
	}

	for _, path := range paths {
		accepted, err := cli.API.VM.AcceptShare(cli.Context(), &blixardv1.AcceptShareRequest{Name: c.Name, Path: path})
		if err != nil {
			return err
		}
		fmt.Fprintln(cli.Err, output.OneLine(fmt.Sprintf("%s now expects the present file system at %s on %s.", c.Name, path, accepted.Node)))
	}

	vm, err := cli.GetVM(c.Name)
	if err != nil {
		return err
	}

	// The host would try again by itself, but a start lets the command report the result.
	if vmview.ShouldRun(vm) && vm.Status.GetPhase() == blixardv1.VMPhase_VM_PHASE_FAILED && !vm.Status.GetFinished() {
		vm, err = startAndAwait(cli, vm)
		if err != nil {
			return err
		}
	}
	return cli.Print(vm, vmview.Table(vm))
}
