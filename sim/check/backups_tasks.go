package check

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client/backups"
	"github.com/blixard/blixard/sim/world/newest"
)

// FollowsSchedule is the promise of docs/spec/backup.md#the-schedule about single backups.
const FollowsSchedule = "a backup has what the schedule requires"

func checkTask(w *env, e backups.Begun) {
	if why := wrongInTask(e); why != "" {
		w.FailRun(FollowsSchedule, "index %d: %s begins with %v, %s", e.State.Revision(), e.Server, e.Task.Subject, why)
	}
}

// wrongInTask returns a clause about the rule that a task breaks, or "".
func wrongInTask(e backups.Begun) string {
	task := e.Task
	config := e.State.BackupConfig()
	if config.Disabled || !isOneOf(config.Settings.Server, "", e.Server) {
		return "and is not in charge"
	}

	for _, volume := range task.Volumes {
		isOff := cmp.Or(volume.Spec.Backup, task.VM.GetSpec().GetBackup()) == "off"
		if isOff || volume.IsDeleting() || volume.IsStaged() || !volume.IsCreated() {
			return "and must leave out " + volume.Name
		}

		status := e.State.BackupStatus(volume.Uid)
		isRequested := status.GetRequest().GetReadAll() && status.Request.Revision > status.Saved.GetRevision()
		if !task.ReadAll && (isRequested || status.GetSaved() == nil || status.Saved.MissedChange) {
			return "and must read all of " + volume.Name
		}
	}

	if task.Kind != backup.KindVM {
		return ""
	}

	// A VM is saved "with the volumes that it writes", at one moment.
	for _, hold := range task.VM.Volumes {
		volume := e.State.VolumeByUID(hold.Uid)
		isWritten := !hold.ReadOnly && !hold.Leaving && volume.IsCreated() && !volume.IsDeleting()
		if volume.GetSpec().GetBackup() == "" && isWritten != slices.Contains(task.Volumes, volume) {
			return fmt.Sprintf("which holds {%v}, and saves %v", hold, task.VolumeUIDs())
		}
	}
	return ""
}

// checkBackupRequests checks that "restored data are due at once", and the cluster's state after each other backup.
// cmd is the accepted request of the entry, or nil.
func checkBackupRequests(w *env, cmd *logv1.Command, entry []cluster.Change) {
	if config := newest.Named[*logv1.BackupConfig](w.before, ""); config == nil || config.Disabled {
		return
	}

	var due []string
	if op := cmd.GetRecordBackup(); op.GetResult().GetBackupId() != "" && op.Uid != backup.ClusterUID {
		due = append(due, backup.ClusterUID)
	}
	if len(cmd.GetRecordBackup().GetInventory().GetDeleted()) > 0 {
		due = append(due, backup.ClusterUID)
	}
	if op := cmd.GetRestoreBackup(); !op.GetTemporary() {
		for _, volume := range op.GetVolumes() {
			due = append(due, volume.StagedUid)
		}
	}

	for _, uid := range due {
		isRequested := slices.ContainsFunc(entry, func(change cluster.Change) bool {
			status, _ := change.Record.(*logv1.BackupStatus)
			return status.GetUid() == uid && status.Request.GetRevision() == change.Index
		})
		if !isRequested {
			w.FailRun(FollowsSchedule, "index %d: %s is not due after %v", w.Newest.Index, uid, cmd)
		}
	}
}
