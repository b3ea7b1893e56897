package host

import (
	"cmp"
	"context"
	"fmt"
	"os"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/daemon"
)

// NodeStopVMsCmd is 'blixard node stop-vms'. The flags of serve identify the node.
type NodeStopVMsCmd struct {
	Cancel bool     `help:"Start the VMs again without a reboot."`
	Node   ServeCmd `embed:"" group:"Flags of the node's 'blixard serve':"`
}

func (c *NodeStopVMsCmd) Run(ctx context.Context, g *cmdclient.Flags, t *output.Terminal) error {
	cfg, err := c.loadConfig(g, t)
	if err != nil {
		return err
	}
	if c.Cancel {
		return daemon.CancelShutdown(cfg, t.Err)
	}
	return daemon.Shutdown(ctx, cfg, t.Err)
}

// loadConfig returns the configuration of the node. If its file is invalid, only the directories are taken
// from it, because an edit since the daemon's start must not cost the guests their data.
func (c *NodeStopVMsCmd) loadConfig(g *cmdclient.Flags, t *output.Terminal) (*daemon.Config, error) {
	node := &c.Node
	cfg, err := node.loadConfig(g)
	if err == nil || node.Config == "" {
		return cfg, err
	}
	fmt.Fprintf(t.Err, "Continuing without the configuration file: %v\n", err)

	var partial daemon.Config
	_ = daemon.ReadConfig(node.Config, &partial) // reported above
	node.Config = os.DevNull
	node.DataDir = cmp.Or(node.DataDir, partial.DataDir)
	node.RunDir = cmp.Or(node.RunDir, partial.RunDir)

	cfg, err = node.loadConfig(g)
	if err != nil {
		return nil, err
	}
	cfg.Incomplete = true
	return cfg, nil
}
