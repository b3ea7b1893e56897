package host

import (
	"cmp"
	"context"
	"fmt"
	"os"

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
		var partial daemon.Config
		_ = daemon.ReadConfig(c.Node.Config, &partial) // reported above
		c.Node.Config, c.Node.DataDir, c.Node.RunDir = os.DevNull, cmp.Or(c.Node.DataDir, partial.DataDir), cmp.Or(c.Node.RunDir, partial.RunDir)
		if cfg, err = c.Node.loadConfig(g); err == nil {
			cfg.Incomplete = true
		}
	}
	switch {
	case err != nil:
		return err
	case c.Cancel:
		return daemon.CancelShutdown(cfg, t.Err)
	}
	return daemon.Shutdown(ctx, cfg, t.Err)
}
