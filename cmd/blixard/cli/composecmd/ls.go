package composecmd

import (
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/projectcmd"
)

type lsCmd struct {
	All  bool               `short:"a" help:"Also count VMs that have ended, and list stopped projects."`
	List projectcmd.ListCmd `embed:""`
}

func (c *lsCmd) Run(cli *cmdclient.Client) error { return c.List.Print(cli, c.All) }
