package vm

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/docker"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/output/vmview"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// PsCmd is 'blixard ps'.
type PsCmd struct {
	All     bool     `short:"a" help:"Also list VMs that have ended."`
	Quiet   bool     `short:"q" help:"Print only the names."`
	Filter  []string `short:"f" sep:"none" placeholder:"KEY=VALUE" help:"Only VMs with this name, label, status, exit code (exited), ... Repeatable."`
	Project string   `placeholder:"NAME" help:"Only the VMs of this project."`
	Format  string   `placeholder:"TEMPLATE" help:"Go template with Docker's fields, such as '{{.Names}} {{.Status}}', or json."`
	Last    uint     `short:"n" placeholder:"N" help:"List the newest N VMs, in any state."`
	Latest  bool     `short:"l" help:"List the newest VM, in any state."`
	NoTrunc bool     `help:"Do not shorten commands."`
	Stale   bool     `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *PsCmd) Run(cli *cmdclient.Client) error {
	if _, err := docker.ParseTemplate(c.Format); err != nil {
		return err
	}
	list, err := cli.ListProject(c.Project, c.Stale)
	if err != nil {
		return err
	}
	return c.Print(cli, list)
}

// Print shows those VMs of a list that the flags select, and the containers of a pod in its place.
func (c *PsCmd) Print(cli *cmdclient.Client, list *blixardv1.ListVMsResponse) error {
	template, err := docker.ParseTemplate(c.Format)
	if err != nil {
		return err
	}
	list.Vms, err = c.selectVMs(blixardv1.ContainersOf(list.Vms...))
	if err != nil {
		return err
	}

	whole := c.NoTrunc || cli.Format == output.FormatWide
	var rows []docker.VMRow
	for _, vm := range list.Vms {
		rows = append(rows, docker.NewVMRow(vm, whole))
	}

	hasTemplate := c.Format != "" && c.Format != "table"
	if c.Quiet {
		cli.Format = output.FormatName
	} else if hasTemplate {
		return docker.Print(cli.Out, template, docker.VMHead, rows)
	}

	table := psTable(list.Vms, rows)
	if c.Stale {
		table.Notes = append(table.Notes, staleNote)
	}
	return cli.Print(list, table)
}

// psTable returns the default table. rows has a row for each of the VMs.
func psTable(vms []*blixardv1.VM, rows []docker.VMRow) output.Table {
	t := output.Table{
		Head: []string{"CONTAINER ID", "IMAGE", "COMMAND", "CREATED", "STATUS", "PORTS", "NAMES"},
		Wide: []string{"NODE"},
	}
	for _, r := range rows {
		t.AddRow(r.ID, r.ID, r.Image, r.Command, r.RunningFor, r.Status, r.Ports, r.Names, r.Node)
	}

	for _, vm := range vms {
		if vmview.IsSuspended(vm) {
			t.Notes = append(t.Notes, vm.GetName()+": "+vm.Status.Message)
		}
		for _, note := range vmview.PortConflicts(vm) {
			t.Notes = append(t.Notes, vm.GetName()+": "+note)
		}
	}
	return t
}

// selectVMs returns the VMs that the flags select, the newest first.
func (c *PsCmd) selectVMs(vms []*blixardv1.VM) ([]*blixardv1.VM, error) {
	if c.Project != "" {
		vms = keepProject(vms, c.Project)
	}
	if c.Latest && c.Last == 0 {
		c.Last = 1
	}

	filtersStatus := slices.ContainsFunc(c.Filter, func(filter string) bool { return strings.HasPrefix(filter, "status=") })
	includesEnded := c.All || c.Last > 0 || filtersStatus
	if !includesEnded {
		vms = slices.DeleteFunc(vms, docker.HasEnded)
	}
	vms, err := docker.VMFilters.Filter(vms, c.Filter)
	if err != nil {
		return nil, err
	}

	slices.SortStableFunc(vms, func(a, b *blixardv1.VM) int { return b.CreateTime.AsTime().Compare(a.CreateTime.AsTime()) })
	if c.Last > 0 {
		vms = vms[:min(c.Last, uint(len(vms)))]
	}
	return vms, nil
}
