package vm

import (
	"fmt"
	"math"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// showUnit prints the journal of a unit. The journal is in the guest, so the agent runs journalctl there.
func (c *LogsCmd) showUnit(cli *cmdclient.Client) error {
	err := runProgram(cli, &blixardv1.ExecVMStart{Name: c.Name, Argv: c.journalCommand()}, streams{})
	if isStartFailure(err) {
		return &failure.Failure{
			What: "cannot read the journal of " + c.Name,
			Why:  "journalctl did not start there, and --unit requires a guest with systemd",
			Next: "blixard logs " + c.Name,
		}
	}
	return err
}

func (c *LogsCmd) journalCommand() []string {
	argv := []string{"journalctl", "--no-pager", "--unit=" + c.Unit}
	if c.Timestamps {
		argv = append(argv, "--output=short-iso-precise")
	} else {
		argv = append(argv, "--output=cat")
	}

	if c.tailLines < math.MaxInt32 {
		argv = append(argv, fmt.Sprintf("--lines=%d", c.tailLines))
	} else {
		argv = append(argv, "--no-tail")
	}
	if !c.since.IsZero() {
		argv = append(argv, fmt.Sprintf("--since=@%d", c.since.Unix()))
	}
	if !c.until.IsZero() {
		argv = append(argv, fmt.Sprintf("--until=@%d", c.until.Unix()))
	}
	if c.Follow {
		argv = append(argv, "--follow")
	}
	return argv
}
