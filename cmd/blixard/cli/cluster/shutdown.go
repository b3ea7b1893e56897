package cluster

import (
	"context"
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/daemon"
)

// ShutdownCmd is 'blixard shutdown'. The flags of serve identify the node.
type ShutdownCmd struct {
	Cancel bool     `help:"Start the VMs again without a reboot."`
	Node   ServeCmd `embed:"" group:"Flags of the node's 'blixard serve':"`
}

func (c *ShutdownCmd) Run(ctx context.Context, g *session.Flags, t *output.Terminal) error {
	cfg, err := c.Node.loadConfig(g)
	if err != nil && c.Node.Config != "" { // a file that was edited since the daemon's start must not cost the guests their data
		fmt.Fprintf(t.Err, "Continuing without the configuration file: %v\n", err)
		c.Node.Config = ""
		if cfg, err = c.Node.loadConfig(g); err == nil {
			cfg.Incomplete = true
		}
	}
	switch {
	case err != nil:
		return err
	case c.Cancel:
		return daemon.CancelShutdown(cfg)
	}
	return daemon.Shutdown(ctx, cfg, t.Err)
}
