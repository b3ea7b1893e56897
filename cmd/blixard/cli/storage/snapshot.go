package storage

import (
	"fmt"
	"strings"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// SnapshotCmd is 'blixard snapshot'.
type SnapshotCmd struct {
	Create  snapshotCreateCmd  `cmd:"" help:"Create a snapshot of a VM, which is paused meanwhile."`
	Get     snapshotGetCmd     `cmd:"" help:"Show a snapshot."`
	List    snapshotListCmd    `cmd:"" aliases:"ls" help:"List snapshots."`
	Restore snapshotRestoreCmd `cmd:"" help:"Revert a VM to a snapshot. Later changes are lost."`
	Delete  snapshotDeleteCmd  `cmd:"" aliases:"rm" help:"Delete snapshots."`
}

type snapshotCreateCmd struct {
	VM   string `arg:"" name:"vm" help:"Name of the VM." predictor:"vm"`
	Name string `arg:"" optional:"" help:"Name of the snapshot (default: the VM's name and the time)."`
}

func (c *snapshotCreateCmd) Run(cli *cmdclient.Client) error {
	name := c.Name
	if name == "" {
		name = defaultSnapshotName(c.VM, time.Now())
	}

	return cli.RunChange(func(id string) error {
		snapshot, err := cli.API.Snapshot.CreateSnapshot(cli.Context(), &blixardv1.CreateSnapshotRequest{RequestId: id, Name: name, Vm: c.VM})
		if err != nil {
			return err
		}
		if !cli.Flags.Wait {
			return showSnapshot(cli, snapshot)
		}

		snapshot, err = cli.SnapshotWait(snapshot, "snapshot create", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_CREATING).Await(cli)
		if err != nil {
			return err
		}
		if err := c.checkTaken(name, snapshot); err != nil {
			return err
		}
		return showSnapshot(cli, snapshot)
	})
}

// defaultSnapshotName returns the name of a VM, shortened if necessary, and the time.
func defaultSnapshotName(vm string, now time.Time) string {
	const maxNameLength = 63
	stamp := now.UTC().Format("-20060102-150405")
	if room := maxNameLength - len(stamp); len(vm) > room {
		vm = vm[:room]
	}
	return vm + stamp
}

// checkTaken returns an error unless a snapshot is ready after the wait. snapshot is nil if it was deleted.
func (c *snapshotCreateCmd) checkTaken(name string, snapshot *blixardv1.Snapshot) error {
	if snapshot == nil {
		return &failure.Failure{Code: failure.ExitConflict, What: "the snapshot " + name + " is gone", Why: cmdclient.GoneReason}
	}
	if snapshot.GetStatus().GetPhase() != blixardv1.SnapshotPhase_SNAPSHOT_PHASE_READY {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "no snapshot of the VM " + c.VM + " was taken",
			Why:  snapshot.GetStatus().GetMessage(),
			Next: "blixard snapshot delete " + name + ", and try again",
		}
	}
	return nil
}

func showSnapshot(cli *cmdclient.Client, snapshot *blixardv1.Snapshot) error {
	return cli.Print(snapshot, snapshotTable(snapshot))
}

func snapshotTable(list ...*blixardv1.Snapshot) output.Table {
	const mib = 1 << 20
	table := output.Table{
		Head: []string{"NAME", "VM", "STATE", "SIZE", "PAUSED FOR", "NODE", "AGE"},
		Wide: []string{"UID", "HYPERVISOR", "SHA256"},
	}
	for _, snapshot := range list {
		status := snapshot.GetStatus()
		size := "-"
		paused := "-"
		if status.GetPause() != nil {
			size = fmt.Sprintf("%d MiB", (status.GetSizeBytes()+mib-1)/mib) // rounded up
			paused = fmt.Sprintf("%d ms", status.GetPause().AsDuration().Milliseconds())
		}
		hypervisor := output.KebabCase(status.GetHypervisor().String(), "HYPERVISOR_")

		table.AddRow(snapshot.GetName(),
			snapshot.GetName(),
			snapshot.GetSpec().GetVm(),
			output.KebabCase(status.GetPhase().String(), "SNAPSHOT_PHASE_"),
			size,
			paused,
			status.GetNode(),
			output.Age(snapshot.GetCreateTime()),
			snapshot.GetUid(),
			strings.TrimSpace(hypervisor+" "+status.GetHypervisorVersion()),
			status.GetDigest(),
		)
		if status.GetMessage() != "" {
			table.Notes = append(table.Notes, snapshot.GetName()+": "+status.GetMessage())
		}
	}
	return table
}

type snapshotGetCmd struct {
	Name  string `arg:"" help:"Name of the snapshot." predictor:"snapshot"`
	Stale bool   `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *snapshotGetCmd) Run(cli *cmdclient.Client) error {
	r, err := cli.API.Snapshot.GetSnapshot(cli.Context(), &blixardv1.GetSnapshotRequest{Name: c.Name, Stale: c.Stale})
	if err != nil {
		return err
	}
	return showSnapshot(cli, r)
}

type snapshotListCmd struct {
	VM    string `arg:"" name:"vm" optional:"" help:"Only snapshots of this VM." predictor:"vm"`
	Stale bool   `help:"Accept an answer that may be out of date. Works without a quorum."`
}

func (c *snapshotListCmd) Run(cli *cmdclient.Client) error {
	all, err := cli.ListSnapshots(c.VM, c.Stale)
	if err != nil {
		return err
	}
	return cli.Print(all, snapshotTable(all.GetSnapshots()...))
}

type snapshotDeleteCmd struct {
	Names []string `arg:"" name:"name" help:"Names of snapshots." predictor:"snapshot"`
}

func (c *snapshotDeleteCmd) Run(cli *cmdclient.Client) error {
	question := "Delete the snapshot " + c.Names[0] + "?"
	if len(c.Names) > 1 {
		question = fmt.Sprintf("Delete %d snapshots?", len(c.Names))
	}
	if err := cli.Confirm(question); err != nil {
		return err
	}

	return cli.ChangeAll(c.Names, nil, func(id, name string) (*cmdclient.Change, error) {
		snapshot, err := cli.API.Snapshot.DeleteSnapshot(cli.Context(), &blixardv1.DeleteSnapshotRequest{RequestId: id, Name: name})
		if err != nil {
			return nil, err
		}

		wait := cli.SnapshotWait(snapshot, "snapshot delete", blixardv1.SnapshotPhase_SNAPSHOT_PHASE_DELETING)
		return wait.Change(func(complete bool) output.Result {
			if complete && cli.Format.IsTable() {
				return output.Result{Text: fmt.Sprintf("Snapshot %s is deleted\n", name)}
			}
			return output.Result{Message: snapshot, Table: snapshotTable(snapshot)}
		}), nil
	})
}

type snapshotRestoreCmd struct {
	Name string `arg:"" help:"Name of the snapshot." predictor:"snapshot"`
}

func (c *snapshotRestoreCmd) Run(cli *cmdclient.Client) error {
	snapshot, err := cli.API.Snapshot.GetSnapshot(cli.Context(), &blixardv1.GetSnapshotRequest{Name: c.Name})
	if err != nil {
		return err
	}
	question := "Revert the VM " + output.OneLine(snapshot.GetSpec().GetVm()) + " and its volumes to the snapshot " + c.Name + "? " +
		"Later changes are lost, also of its image. The replaced data of the volumes are kept as orphaned disks."
	if err := cli.Confirm(question); err != nil {
		return err
	}

	return cli.ChangeAll([]string{c.Name}, nil, func(id, name string) (*cmdclient.Change, error) {
		vm, err := cli.API.Snapshot.RestoreSnapshot(cli.Context(), &blixardv1.RestoreSnapshotRequest{RequestId: id, Name: name})
		if err != nil {
			return nil, err
		}

		const several = false
		change := cli.NewVMChange("snapshot restore", vm, several, cmdclient.VMStarted)
		change.Finish = func() error { return checkRevertNotLost(cli, vm) }
		return change, nil
	})
}

// checkRevertNotLost returns an error if a VM has started without its snapshot, because the files or their host were lost.
// vm is the answer to the request.
func checkRevertNotLost(cli *cmdclient.Client, vm *blixardv1.VM) error {
	list, err := cli.API.Event.ListEvents(cli.Context(), &blixardv1.ListEventsRequest{VmUid: vm.Uid, AfterRevision: vm.Revision})
	if err != nil {
		return err
	}

	for _, event := range list.Events {
		if event.Type == string(vocab.EventRestoreLost) {
			return &failure.Failure{
				Code: failure.ExitError,
				What: "VM " + vm.Name + " was not reverted",
				Why:  output.OneLine(event.Message),
				Next: "choose another snapshot from 'blixard snapshot list " + vm.Name + "', or restore a backup",
			}
		}
	}
	return nil
}
