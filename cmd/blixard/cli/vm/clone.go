package vm

import (
	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

type cloneCmd struct {
	Snapshot   string `arg:"" help:"Snapshot to clone." predictor:"snapshot"`
	Name       string `arg:"" help:"Name of the new VM."`
	WithMemory bool   `help:"Continue from the saved memory instead of booting."`
}

func (c *cloneCmd) Run(cli *cmdclient.Client) error {
	snapshot, err := cli.API.Snapshot.GetSnapshot(cli.Context(), &blixardv1.GetSnapshotRequest{Name: c.Snapshot})
	if err != nil {
		return err
	}
	original, err := vmOfSnapshot(cli, snapshot)
	if err != nil {
		return err
	}

	return cli.ChangeVMs("clone", []string{c.Name}, nil, func(id, name string) (*blixardv1.VM, error) {
		return cli.API.Snapshot.CloneSnapshot(cli.Context(), &blixardv1.CloneSnapshotRequest{
			RequestId: id,
			Name:      c.Snapshot,
			Vm:        name,
			Memory:    c.WithMemory,
			Labels:    original.GetLabels(),
		})
	}, cmdclient.Until(cmdclient.VMStarted))
}

// vmOfSnapshot returns the VM of which a snapshot was taken, or nil if the VM was deleted.
func vmOfSnapshot(cli *cmdclient.Client, snapshot *blixardv1.Snapshot) (*blixardv1.VM, error) {
	vm, err := cli.GetVM(snapshot.GetSpec().GetVm())
	if connect.CodeOf(err) == connect.CodeNotFound {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	if vm.GetUid() != snapshot.GetSpec().GetVmUid() { // another VM has the name now
		return nil, nil
	}
	return vm, nil
}
