package cli

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/version"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type versionCmd struct{}

func (c *versionCmd) Run(t *output.Terminal) error {
	switch t.Format {
	case output.FormatJSON, output.FormatYAML:
		return t.PrintData(&blixardv1.ProgramVersion{Version: version.Number(), Commit: version.Commit()})
	case output.FormatName:
		fmt.Fprintln(t.Out, version.Number())
		return nil
	}

	line := "blixard " + version.Number()
	if commit := version.Commit(); commit != "" {
		line += " (commit " + commit + ")"
	}
	fmt.Fprintln(t.Out, line)
	return nil
}
