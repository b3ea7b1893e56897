package api

import (
	"fmt"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/alert"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/resource"
)

func backupStatus(view *cluster.State) *blixardv1.BackupStatus {
	now := time.Now()
	pruning := view.BackupStatus(corebackup.PruningUID).GetSaved()
	status := &blixardv1.BackupStatus{
		Enabled:          corebackup.IsEnabled(view),
		Settings:         resource.BackupSettings(view.BackupConfig().GetSettings()),
		Alerts:           alert.OfBackups(view, now),
		RefusesDeletions: pruning.GetRefusesDeletions(),
		PruningWarning:   pruning.GetWarning(),
		OtherWriter:      otherWriter(view),
		HasWebhook:       view.AlertWebhook() != nil,
		Revision:         view.Revision(),
		RepositorySize:   resource.RepositorySize(view.BackupConfig().GetSize()),
	}

	isRequested := map[string]bool{}
	for _, subject := range corebackup.Unanswered(view) {
		isRequested[subject.UID] = true
	}

	clock := backup.ClockAt(view, now)
	subjects, gaps := corebackup.Coverage(view)
	for _, subject := range subjects {
		out := resource.BackupSubject(view, subject)
		if status.Enabled && !corebackup.AwaitsRestore(view, subject) {
			out.Requested = isRequested[subject.UID]
			out.DueTime = &timestamppb.Timestamp{Seconds: max(clock.Now, corebackup.DueAt(view, subject, clock))}
		}
		status.Subjects = append(status.Subjects, out)
	}
	for _, gap := range gaps {
		status.Uncovered = append(status.Uncovered, gap.String())
	}
	return status
}

// summarizeBackups returns the sentence and the alerts for the status of the cluster.
func summarizeBackups(view *cluster.State) (string, []*blixardv1.Alert) {
	const maxAlerts = 3

	if view.IsTrial() {
		return "A trial makes no backups.", nil
	}
	if !corebackup.IsEnabled(view) {
		return "Backups are off: see 'blixard backup enable --help'.", nil
	}
	if alerts := alert.OfBackups(view, time.Now()); len(alerts) > 0 {
		summary := fmt.Sprintf("The backups have problems (%d): see 'blixard backup status'.", len(alerts))
		return summary, alerts[:min(len(alerts), maxAlerts)]
	}

	// The cluster is the last subject of each round.
	saved := corebackup.Newest(view, corebackup.ClusterUID)
	if saved == nil {
		return "The first backups are not complete yet: see 'blixard backup status'.", nil
	}
	return "Backups are on schedule. The newest is from " + saved.StartTime.AsTime().Format("2006-01-02 15:04 UTC") + ".", nil
}
