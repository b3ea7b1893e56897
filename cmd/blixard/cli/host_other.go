//go:build !linux

package cli

import (
	"context"

	"github.com/alecthomas/kong"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
)

// The commands for hosts keep their names, so that a user who follows the manual gets an explanation.
type (
	devClusterCmd  = linuxOnlyCmd
	serveCmd       = linuxOnlyCmd
	nodeStopVMsCmd = linuxOnlyCmd
	nodeStopCmd    = linuxOnlyCmd
	doctorCmd      = linuxOnlyCmd
	initCmd        = linuxOnlyCmd
	joinCmd        = linuxOnlyCmd
	restoreCmd     = linuxOnlyCmd
	rejoinCmd      = linuxOnlyCmd
	nodeRestartCmd = linuxOnlyCmd
	checkConfigCmd = linuxOnlyCmd
)

const onlyClient = "nodes and their VMs run only on Linux, so Blixard is only a client on this machine"

// linuxOnlyCmd accepts any flags and arguments, and fails.
type linuxOnlyCmd struct {
	Args []string `arg:"" optional:"" passthrough:"" help:"Ignored on this machine."`
}

// Help returns the detailed help text.
func (*linuxOnlyCmd) Help() string { return "This command needs Linux: " + onlyClient + "." }

func (*linuxOnlyCmd) Run(k *kong.Context) error {
	return &failure.Failure{
		Code: failure.ExitError,
		What: "'" + k.Selected().FullPath() + "' needs Linux",
		Why:  onlyClient,
		Next: "run the command on a Linux machine; 'blixard login TOKEN' uses its cluster from here",
	}
}

var hostHelp = kong.Vars{}

func childMain() func() int { return nil }

func findLocalNode(context.Context, *output.Terminal, cmdclient.Demand) (string, error) {
	return "", &failure.Failure{
		Code: failure.ExitError,
		What: "no cluster is selected, and a cluster on this machine needs Linux",
		Why:  onlyClient,
		Next: "run 'blixard user invite NAME' on a node, and 'blixard login TOKEN' here; 'blixard context list' shows earlier logins",
	}
}
