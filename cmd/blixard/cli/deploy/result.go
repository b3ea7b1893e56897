package deploy

import (
	"slices"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// printDeployed prints the VMs after a deploy or a rollback, or the plan with its VMs as data. It also warns about blocked ports.
func (p proposal) printDeployed(cli *cmdclient.Client) error {
	if err := p.readVMs(cli, p.plan.Project.Name); err != nil {
		return err
	}
	defer cli.WarnAboutFirewalls(p.description.Vms...) // below the table

	if cli.Format.IsTable() && !p.description.Changes {
		return nil
	}
	return cli.Print(p.description, vmview.Table(p.description.Vms...))
}

// printDryRun is printAsData for a plan that is not applied.
func (p proposal) printDryRun(cli *cmdclient.Client) error {
	return p.printAsData(cli, "") // a VM may get the name of the project only with this deploy
}

// printAsData prints the plan with its VMs in a project, or in any for "". With the format for people it prints nothing.
func (p proposal) printAsData(cli *cmdclient.Client, project string) error {
	if cli.Format.IsTable() {
		return nil
	}
	if err := p.readVMs(cli, project); err != nil {
		return err
	}
	return cli.Print(p.description, vmview.Table(p.description.Vms...))
}

// readVMs adds the present state of the plan's VMs to its description.
func (p proposal) readVMs(cli *cmdclient.Client, project string) error {
	all, err := cli.ListProject(project, freshRead)
	if err != nil {
		return err
	}

	isPlanned := map[string]bool{}
	for _, change := range p.plan.Changes() {
		isPlanned[change.Name] = true
	}
	isOutsidePlan := func(vm *blixardv1.VM) bool { return !isPlanned[vm.Name] }
	p.description.Vms = slices.DeleteFunc(all.Vms, isOutsidePlan)
	return nil
}
