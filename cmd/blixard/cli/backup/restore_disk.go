package backup

import (
	"fmt"
	"strings"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
)

// RestoreDisk asks the user, and then gives an existing volume or VM/DISK the data of an orphaned or deleted disk.
// project is that of the target, or "".
func RestoreDisk(cli *cmdclient.Client, disk *blixardv1.OrphanedDisk, target, project string) error {
	if cli.Flags.RequestID != "" {
		return failure.Usagef("--request-id can't be used, because replacing %s takes several requests", target)
	}

	req := &blixardv1.RestoreDiskRequest{Node: disk.Node, Id: disk.Id, Target: target, ValidateOnly: true}
	plan, err := sendRestoreDisk(cli, req)
	if err != nil {
		return err
	}
	for _, note := range plan.GetNotes() {
		fmt.Fprintln(cli.Err, output.OneLine(note))
	}

	effects := []string{output.OneLine(fmt.Sprintf("%s exists. Its present data become an orphaned disk, and it gets those that %s has kept since %s (%s).",
		target, disk.Node, output.Date(disk.OrphanTime), disk.Reason))}
	if vms := plan.GetRestartedVms(); len(vms) > 0 {
		effects = append(effects, "These VMs will restart with the restored data: "+strings.Join(vms, ", "))
	}
	if err := cli.RequireConsent("Restore?", effects); err != nil {
		return err
	}

	req.ValidateOnly = false
	send := func() (*blixardv1.RestorePlan, error) { return sendRestoreDisk(cli, req) }
	if err := restoreUnderLock(cli, ProjectLock(project), &req.Session, send); err != nil {
		return err
	}
	fmt.Fprintf(cli.Err, "So does the source. Once you have checked the data: blixard disk purge %s/%s\n", disk.Node, disk.Id)
	return nil
}

// ReplaceDisk is RestoreDisk for a caller that has asked the user, and has a session with the ProjectLock of the target.
// It fails if the VM of a target VM/DISK was started or changed since that session began.
func ReplaceDisk(cli *cmdclient.Client, disk *blixardv1.OrphanedDisk, target string, session uint64) error {
	plan, err := sendRestoreDisk(cli, &blixardv1.RestoreDiskRequest{Node: disk.Node, Id: disk.Id, Target: target, Session: session})
	if err != nil {
		return explainInterruption(cli, plan, err)
	}
	return finishRestore(cli, plan)
}

// ProjectLock returns the lock that keeps deploys away from a project, or "" without a project.
func ProjectLock(project string) string {
	if project == "" {
		return ""
	}
	return rollout.Lock(project)
}

func sendRestoreDisk(cli *cmdclient.Client, req *blixardv1.RestoreDiskRequest) (*blixardv1.RestorePlan, error) {
	call := func() (*restoreStream, error) { return cli.API.Restore.RestoreDisk(cli.Context(), req) }
	return followRestore(cli, "asking "+req.Node, call, hidePlan)
}
