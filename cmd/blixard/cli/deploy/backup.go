package deploy

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/cmd/blixard/cli/backup"
	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/cli/draft"
	"github.com/blixard/blixard/cmd/blixard/cli/output"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/core/backup/calendar"
	"github.com/blixard/blixard/core/vmspec"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/deploy/rollout"
	"github.com/blixard/blixard/vmm/bootspec"
)

// listTimeout limits the reading of the repository, because the error of a deploy waits for it.
const listTimeout = time.Minute

func checkBackupsEnabled(cli *cmdclient.Client) error {
	status, err := cli.API.Backup.GetBackupStatus(cli.Context(), &blixardv1.GetBackupStatusRequest{})
	if err != nil || status.Enabled {
		return err
	}
	return &failure.Failure{
		Code: failure.ExitConflict,
		What: "--backup requires backups, which are not enabled; nothing was changed",
		Next: "run 'blixard backup enable TARGET', or leave out --backup",
	}
}

// describeShares returns a note with the size of each share that backups will contain. It measures only once, because a
// plan that has changed is printed again.
func (d *deployment) describeShares(plan *rollout.Plan) []string {
	if d.shareNotes != nil {
		return d.shareNotes
	}
	d.shareNotes = []string{}

	specs := map[string]*blixardv1.VMSpec{}
	before := map[string]*blixardv1.VMSpec{}
	for _, c := range plan.Changes() {
		isSaved := !c.IsContainer() && !c.Deletes() && c.Spec.GetBackup() != calendar.Off
		if isSaved && len(vmspec.BackupPathsOf(c.Spec, nil, nil).Shares) > 0 {
			specs[c.Name] = c.Spec
			before[c.Name] = c.Before.GetSpec()
		}
	}
	if len(specs) == 0 || checkBackupsEnabled(d.cli) != nil {
		return nil
	}

	for _, share := range backup.MeasureShares(d.cli, specs) {
		if !vmspec.BackupPathsOf(before[share.Vm], nil, nil).Saves(share.Path) {
			measureNewShare(d.cli, specs[share.Vm], share)
		}
		d.shareNotes = append(d.shareNotes, backup.DescribeShare(share))
	}
	return d.shareNotes
}

// measureNewShare measures a live share that its VM doesn't have yet. The host reads it only after the deploy has granted
// it, but such a share is on this machine.
func measureNewShare(cli *cmdclient.Client, spec *blixardv1.VMSpec, share *blixardv1.MeasuredShare) {
	isLive := func(use bootspec.PathUse) bool { return use.Path == share.Path && use.Kind == bootspec.LivePath }
	if !slices.ContainsFunc(vmspec.WrittenPaths(spec), isLive) {
		return
	}

	share.Problem = ""
	if bytes, err := draft.MeasureShare(cli.Terminal, share.Path); err == nil {
		share.SizeBytes = &bytes
	}
}

// backUp saves the data that a plan puts at risk. It returns a new plan, because the backups may take hours.
func (d *deployment) backUp(confirmed proposal) (proposal, error) {
	saved, err := backup.Save(d.cli, textOutput(d.cli), confirmed.plan.BackupVMs, confirmed.plan.BackupVolumes)
	if err != nil {
		f := failure.AsFailure(err)
		f.What = "nothing was deployed: " + f.What
		addAdvice(f, "without --backup, the deploy needs no new backup")
		return proposal{}, f
	}
	d.options.Saved = saved

	next, err := d.propose(confirmed.description)
	if err != nil {
		return proposal{}, err
	}
	if !slices.Equal(next.plan.BackupVMs, confirmed.plan.BackupVMs) || !slices.Equal(next.plan.BackupVolumes, confirmed.plan.BackupVolumes) {
		return proposal{}, &failure.Failure{
			Code: failure.ExitConflict,
			What: "nothing was deployed: the project has changed during its backup",
			Next: "repeat the command",
		}
	}
	return next, nil
}

// adviseRestores adds the commands that restore VMs to the failure of a deploy.
func adviseRestores(cli *cmdclient.Client, f *failure.Failure, points []rollout.RestorePoint) {
	if len(points) == 0 {
		return
	}

	// The retention may have removed the backup of an earlier deploy.
	cli.RestartTimeout(listTimeout)
	list, err := cli.API.Backup.ListBackups(cli.Context(), &blixardv1.ListBackupsRequest{})
	if err != nil {
		list = &blixardv1.ListBackupsResponse{Damage: failure.AsFailure(err).What}
	}
	for _, point := range points {
		for _, advice := range restoreAdvice(point, list) {
			addAdvice(f, advice)
		}
	}
}

// restoreAdvice returns a line for each backup of a restore point. The newer one comes last, because it may have a failed version.
func restoreAdvice(point rollout.RestorePoint, list *blixardv1.ListBackupsResponse) []string {
	first := adviseOnBackup(point, point.BackupID, "the first failure", list)
	if point.NewerID == "" {
		return []string{first}
	}
	return []string{first, "if " + point.VM + " has worked since then, " + adviseOnBackup(point, point.NewerID, "this deploy", list)}
}

// adviseOnBackup returns the line for the backup with an id, which has preceded an event.
func adviseOnBackup(point rollout.RestorePoint, id, event string, list *blixardv1.ListBackupsResponse) string {
	command := fmt.Sprintf("blixard backup restore vm/%s --at %.8s", point.VM, id)
	if point.NeedsStart {
		command += " && blixard start " + point.VM
	}

	advice := "'" + command + "' brings back the version and the data from before " + event
	for _, stored := range list.Backups {
		if stored.Id == id {
			return advice + ", saved " + output.Age(stored.Time) + " ago"
		}
	}

	if list.Damage != "" {
		return advice + ", but that backup can't be read now: " + list.Damage
	}
	return fmt.Sprintf("the backup %.8s from before %s no longer exists; 'blixard backup list %s' shows the others", id, event, point.VM)
}
