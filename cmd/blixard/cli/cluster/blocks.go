package cluster

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type nodeBlockedCmd struct {
	Name string `arg:"" optional:"" help:"Name of a node (default: all)." predictor:"node"`
}

func (c *nodeBlockedCmd) Run(cli *cmdclient.Client) error {
	list, err := cli.API.Node.ListBlockedServices(cli.Context(), &blixardv1.ListBlockedServicesRequest{Node: c.Name})
	if err != nil {
		return err
	}

	table := output.Table{Head: []string{"NODE", "SERVICE", "STATE", "VM", "DIRECTORY"}}
	for _, block := range list.Services {
		table.AddRow(block.Service, block.Node, block.Service, stateOfBlock(block), block.Vm, block.Directory)
		for _, problem := range []string{block.Active, block.Ineffective} {
			if problem != "" {
				table.Notes = append(table.Notes, block.Node+": "+output.OneLine(problem))
			}
		}
	}
	if err := cli.Print(list, table); err != nil || len(list.UnreachableNodes) == 0 {
		return err
	}

	return &failure.Failure{
		Code: failure.ExitPartial,
		What: "the list lacks the services of " + strings.Join(list.UnreachableNodes, ", "),
		Why:  "a host does not answer, or has an older version",
		Next: advice.Command{"blixard", "node", "get", list.UnreachableNodes[0]}.String(),
	}
}

func stateOfBlock(block *blixardv1.BlockedService) string {
	switch {
	case block.Active != "":
		return "still active"
	case block.Ineffective != "":
		return "not blocked"
	}
	return "blocked"
}

type nodeUnblockCmd struct {
	Name    string `arg:"" help:"Name of the node." predictor:"node"`
	Service string `arg:"" help:"The service, such as microvm@mail."`
}

func (c *nodeUnblockCmd) Run(cli *cmdclient.Client) error {
	lifted, err := cli.API.Node.UnblockService(cli.Context(), &blixardv1.UnblockServiceRequest{Node: c.Name, Service: c.Service})
	if err != nil {
		return err
	}
	if cli.Format.IsData() {
		return cli.PrintData(lifted)
	}

	fmt.Fprintln(cli.Out, output.OneLine(fmt.Sprintf("%s can start on %s again, and does at the next boot if it has autostart. It lacks what %s has written to Blixard's disks.",
		lifted.Service, lifted.Node, lifted.Vm)))
	return nil
}
