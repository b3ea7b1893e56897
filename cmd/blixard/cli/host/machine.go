package host

import (
	"context"
	"os"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/local"
)

// FindNode returns the address of this machine's node for a command, and starts the node if the demand requires it.
func FindNode(ctx context.Context, t *output.Terminal, demand cmdclient.Demand) (string, error) {
	return localMachine(t).FindOrStart(ctx, demand)
}

// localMachine returns the node that commands start on demand.
func localMachine(t *output.Terminal) *local.Machine {
	return local.NewMachine(os.Getenv("BLIXARD_DATA_DIR"), os.Getenv("BLIXARD_RUN_DIR"), localOutput(t))
}

// localOutput returns where package local prints its messages and progress.
func localOutput(t *output.Terminal) local.Output {
	progress := t.NewProgress()
	show := func(line string) {
		progress.Clear()
		if line != "" {
			progress.Set("%s", line)
		}
	}
	return local.Output{Messages: t.Err, Progress: show}
}
