package deploy

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/nixflake"
)

// ModulesCmd is 'blixard vm modules'.
type ModulesCmd struct{}

func (*ModulesCmd) WritesDirectory() {}

func (c *ModulesCmd) Run(g *cmdclient.Flags, t *output.Terminal) error {
	dir, err := g.OutputDir()
	if err != nil {
		return err
	}
	if err := draft.WriteFiles(dir, nixflake.Modules, nil); err != nil {
		return err
	}
	fmt.Fprintf(t.Out, "%s: %d files; use it as a flake input with blixard.url = \"path:%s\"\n", dir, len(nixflake.Modules), dir)
	return nil
}
