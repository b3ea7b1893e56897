package daemon

import (
	"time"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/rpc/alert"
)

var (
	descBackupsEnabled = newDesc("backups_enabled", "1 if the cluster makes backups.")
	descBackupProblem  = newDesc("backup_problem", "1 for each alert about backups.", "type", "subject")
	descBackupTime     = newDesc("backup_last_success_timestamp_seconds", "When the newest complete backup of a VM, a volume or the cluster began.",
		"kind", "name")
)

// collectBackups reports the results of the backups in a server's copy of the state.
func collectBackups(view *cluster.State, gauge gaugeFunc) {
	gauge(descBackupsEnabled, oneIf(backup.IsEnabled(view)))
	if !backup.IsEnabled(view) {
		return
	}

	for _, problem := range alert.OfBackups(view, time.Now()) {
		gauge(descBackupProblem, 1, problem.Type, problem.Subject)
	}

	subjects, _ := backup.Coverage(view)
	for _, subject := range subjects {
		if saved := backup.Newest(view, subject.UID); saved != nil {
			gauge(descBackupTime, float64(saved.StartTime.GetSeconds()), string(subject.Kind), subject.Name)
		}
	}
}
