package host

import (
	"fmt"

	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/daemon"
)

// CheckConfigCmd is 'blixard node check-config'. The NixOS module runs it when it builds the file.
type CheckConfigCmd struct {
	File string `arg:"" help:"The file, such as /etc/blixard/blixard.toml." predictor:"file"`
}

func (*CheckConfigCmd) Help() string {
	return "The file may be that of another machine, so the check doesn't look for the programs, users and addresses that it names."
}

func (c *CheckConfigCmd) Run(t *output.Terminal) error {
	if err := daemon.CheckConfig(c.File); err != nil {
		return err
	}
	fmt.Fprintf(t.Err, "%s is valid.\n", c.File)
	return nil
}
