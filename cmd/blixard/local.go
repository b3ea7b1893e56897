package main

import (
	"context"
	"os"

	"github.com/blixard/blixard/cmd/blixard/local"
)

// localStarter is a command that overrides the default, local.StartUnlessDown.
type localStarter interface{ startsLocal() local.StartPolicy }

func (c *VMCreateCmd) startsLocal() local.StartPolicy { return local.StartAlways }
func (c *VMStartCmd) startsLocal() local.StartPolicy  { return local.StartIfExists }

// localMachine returns the node that commands start on demand.
func localMachine(t *terminal) *local.Machine {
	return local.NewMachine(os.Getenv("BLIXARD_DATA_DIR"), os.Getenv("BLIXARD_RUN_DIR"), localOutput(t))
}

func localOutput(t *terminal) local.Output {
	p := t.newProgress()
	return local.Output{Messages: t.err, Progress: func(line string) {
		if p.clearLine(); line != "" {
			p.setLine("%s", line)
		}
	}}
}

// DownCmd stops the local cluster.
type DownCmd struct{}

func (c *DownCmd) Run(g *Globals, t *terminal, ctx *runContext) error {
	limited, cancel := context.WithTimeout(ctx, g.timeoutOrDefault())
	defer cancel()
	return localMachine(t).Down(limited)
}
