package session

import (
	"os"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/local"
)

// LocalMachine returns the node that commands start on demand.
func LocalMachine(t *output.Terminal) *local.Machine {
	return local.NewMachine(os.Getenv("BLIXARD_DATA_DIR"), os.Getenv("BLIXARD_RUN_DIR"), LocalOutput(t))
}

// LocalOutput returns where package local prints its messages and progress.
func LocalOutput(t *output.Terminal) local.Output {
	p := t.NewProgress()
	return local.Output{Messages: t.Err, Progress: func(line string) {
		if p.Clear(); line != "" {
			p.Set("%s", line)
		}
	}}
}
