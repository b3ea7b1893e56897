package vm

import (
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type migrateCmd struct {
	Names   []string      `arg:"" name:"name" help:"Names of VMs." predictor:"vm"`
	To      string        `placeholder:"NODE" help:"Target host (default: the host with the most free resources)." predictor:"node"`
	Offline bool          `help:"Stop the VM, and start it on the target host, unless it is a one-off."`
	Cancel  bool          `help:"Cancel a move. The VM stays on its host."`
	Within  time.Duration `placeholder:"TIME" help:"Maximum duration of the move (default 10m)."`
}

func (c *migrateCmd) Run(cli *cmdclient.Client) error {
	if c.Cancel {
		return c.cancelMoves(cli)
	}
	return cli.ChangeVMs("move", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return cli.API.VM.MigrateVM(cli.Context(), &blixardv1.MigrateVMRequest{
			RequestId: id,
			Name:      name,
			Node:      c.To,
			Offline:   c.Offline,
			Timeout:   durationpb.New(c.Within),
		})
	}, cmdclient.Until(blixardv1.VMCondition_VM_CONDITION_MIGRATED))
}

func (c *migrateCmd) cancelMoves(cli *cmdclient.Client) error {
	describesMove := c.To != "" || c.Offline || c.Within != 0
	if describesMove {
		return failure.Usagef("--cancel cannot be combined with --to, --offline or --within")
	}
	return cli.ChangeVMs("cancel the move of", c.Names, nil, func(id, name string) (*blixardv1.VM, error) {
		return cli.API.VM.CancelVMMigration(cli.Context(), &blixardv1.CancelVMMigrationRequest{RequestId: id, Name: name})
	}, cmdclient.Until(blixardv1.VMCondition_VM_CONDITION_NOT_MIGRATING))
}
