package cluster

import (
	"cmp"
	"fmt"
	"io"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// RestoreFromSheet shows the backups that a recovery sheet leads to, and restores the cluster after one question. With
// StateOnly, the dialogue of an ordinary restore follows.
func RestoreFromSheet(cli *cmdclient.Client, req *blixardv1.PlanRecoveryRequest) error {
	plan, err := planRecovery(cli, req)
	if err != nil {
		return err
	}
	if err := printRecoveryPlan(cli.Err, plan); err != nil {
		return err
	}
	if req.Trial {
		return runTrial(cli, req, plan)
	}

	if plan.Cluster != nil || len(plan.Volumes) > 0 {
		fmt.Fprintln(cli.Err, "All changes after these backups are lost.")
	}
	question := "Shut down the VMs of this machine, and restore the cluster's state?"
	if !req.StateOnly {
		printConfirmedFacts(cli.Err, plan)
		question = "Restore these backups? Agree only if the old machines are off."
	}

	if plan.Cluster != nil {
		fmt.Fprintln(cli.Err, "This replaces the cluster: its machines shut down their VMs when this one reaches them.")
		fmt.Fprintln(cli.Err, "For a fire drill, answer no and repeat the command with --trial, which leaves the real cluster alone.")
	}

	if !cli.CanConfirm() {
		return &failure.Failure{
			Code: failure.ExitUsage,
			What: "a restore needs a confirmation",
			Why:  "it discards the changes after the backups",
			Next: "repeat the command in a terminal, or with -y",
		}
	}
	if err := cli.Confirm(question); err != nil {
		return err
	}

	if err := recoverCluster(cli, &blixardv1.RecoverClusterRequest{Sheet: req.Sheet, BackupIds: plan.BackupIds, StateOnly: req.StateOnly}); err != nil {
		return err
	}
	if req.StateOnly {
		return ContinueRestore(cli)
	}

	restore, err := GetRestore(cli)
	if err != nil {
		return err
	}
	if !restore.Reviewed {
		if err := reviewAccess(cli); err != nil {
			return err
		}
	}
	return printProgress(cli)
}

func planRecovery(cli *cmdclient.Client, req *blixardv1.PlanRecoveryRequest) (*blixardv1.RecoveryPlan, error) {
	defer cli.SuspendTimeout()()
	progress := cli.NewProgress()
	defer progress.Clear()

	progress.Set("looking for backups and surviving disks")
	return cli.API.Recovery.PlanRecovery(cli.Context(), req)
}

func recoverCluster(cli *cmdclient.Client, req *blixardv1.RecoverClusterRequest) error {
	defer cli.SuspendTimeout()()
	progress := cli.NewProgress()
	defer progress.Clear()

	stream, err := cli.API.Recovery.RecoverCluster(cli.Context(), req)
	if err != nil {
		return err
	}
	defer stream.Close()

	for stream.Receive() {
		if warning := stream.Msg().GetWarning(); warning != "" {
			progress.Clear()
			fmt.Fprintf(cli.Err, "Warning: %s.\n", output.OneLine(warning))
		} else {
			progress.Set("%s", stream.Msg().GetStep())
		}
	}

	// The stream of a daemon that has ended carries no advice.
	if err := stream.Err(); err != nil && !connect.IsWireError(err) {
		return &failure.Failure{Code: failure.ExitError, What: "the restore was interrupted", Why: err.Error(), Next: "repeat the command to continue"}
	}
	return stream.Err()
}

func printRecoveryPlan(w io.Writer, plan *blixardv1.RecoveryPlan) error {
	table := output.Table{Head: []string{"DATA", "CAPACITY", "AGE", "SAVED AT"}}
	if saved := plan.Cluster; saved != nil {
		fmt.Fprintf(w, "Found the backups of %s (cluster %s).\n\n", output.OneLine(DescribeContents(saved)), output.OneLine(saved.ClusterId))
		table.AddRow("", "the cluster's state", "-", output.Age(saved.CreateTime), output.Date(saved.CreateTime))
	} else {
		fmt.Fprint(w, "The cluster's state is restored already, so this command continues with the target and the keys of the sheet.\n\n")
	}

	for _, volume := range plan.Volumes {
		size := "-" // a directory has no fixed size
		if volume.SizeBytes > 0 {
			size = output.Size(volume.SizeBytes)
		}
		table.AddRow(volume.Name, volume.Name, size, cmp.Or(output.Age(volume.BackupTime), "-"), describeSource(volume))
	}
	if plan.Cluster != nil || len(plan.Volumes) > 0 {
		if err := table.Print(w, narrowTable); err != nil {
			return err
		}
		fmt.Fprintln(w)
	}

	for _, warning := range plan.Warnings {
		fmt.Fprintf(w, "Warning: %s.\n", output.OneLine(warning))
	}
	return nil
}

// printConfirmedFacts prints what the one answer also covers.
func printConfirmedFacts(w io.Writer, plan *blixardv1.RecoveryPlan) {
	if len(plan.Users)+len(plan.Tokens) > 0 {
		fmt.Fprintf(w, "These get access again, even if it was revoked later:\n  users: %s\n  tokens: %s\n",
			joinOrNone(plan.Users), joinOrNone(plan.Tokens))
	}
	fmt.Fprintf(w, "The old machines must be off, and must never start their old daemons again: %s, and any that joined later.\n",
		joinOrNone(cmdclient.Names(plan.OldMachines)))
	if plan.Cluster != nil {
		fmt.Fprintln(w, "This node will accept connections from other machines, as after 'blixard node invite'.")
		fmt.Fprintln(w, "If a host has survived with its disks, or to remove users and tokens first, begin with --state-only.")
	}
}

func describeSource(volume *blixardv1.RecoveredVolume) string {
	switch {
	case volume.BackupTime != nil:
		return output.Date(volume.BackupTime)
	case volume.Empty:
		return "none: it was never used, and begins empty"
	}
	return "none: it waits for 'blixard cluster accept-disks'"
}

func joinOrNone(names []string) string {
	return cmp.Or(output.OneLine(strings.Join(names, ", ")), "none")
}

// printUnpopulated lists the volumes that are still to get their data from a backup. A table would cut off the advice after a failure.
func printUnpopulated(w io.Writer, volumes []*blixardv1.WaitingVolume) {
	fmt.Fprintln(w, "The cluster is running. Each VM starts by itself when its volumes are restored:")
	for _, volume := range volumes {
		fmt.Fprintln(w, " ", output.OneLine(volume.Name+": "+volume.Message))
	}
	fmt.Fprintln(w, "If a VM keeps waiting, 'blixard vm explain NAME' shows why.")
	fmt.Fprintln(w, "'blixard node invite' adds a machine, and 'blixard cluster restore' shows this list again.")
}
