package cluster

import (
	"cmp"
	"slices"

	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// This file stores the backups that the repository must have. backup.Compare decides which they are.

// ExpectedBackups yields the inventory of the present repository, by id.
func (s *State) ExpectedBackups(yield func(*logv1.ExpectedBackup) bool) {
	ascendRecords(s, inventoryPrefix, "", yield)
}

func (tx *tx) changeInventory(change *logv1.InventoryChange) {
	for _, summary := range change.Found {
		tx.putRecord(inventoryPrefix+summary.Id, &logv1.ExpectedBackup{Summary: summary})
	}
	for _, id := range change.Expired {
		tx.deleteRecord(inventoryPrefix + id)
	}

	if len(change.Deleted) > 0 {
		tx.withdrawBackups(change.Deleted, change.DeletedBy)
	}
	if change.Size != nil && tx.BackupConfig() != nil {
		config := clone(tx.BackupConfig())
		config.Size = change.Size
		tx.putRecord(backupConfigKey, config)
	}

	vanished := 0
	for _, id := range change.Missing {
		// A server repeats a change whose outcome is unknown.
		expected := getRecord[*logv1.ExpectedBackup](tx.State, inventoryPrefix+id)
		if expected == nil || expected.MissingRevision != 0 {
			continue
		}

		vanished++
		tx.putRecord(inventoryPrefix+id, &logv1.ExpectedBackup{Summary: expected.Summary, MissingRevision: tx.index})
		tx.replaceBackup(expected.Summary)
	}
	if vanished > 0 {
		tx.addEvent(vocab.EventBackupsMissing, "", "", text.BackupsMissing.With(vanished))
	}
}

// withdrawBackups takes backups out of the inventory, before a server deletes them on request.
func (tx *tx) withdrawBackups(ids []string, principal string) {
	for _, id := range ids {
		if expected := getRecord[*logv1.ExpectedBackup](tx.State, inventoryPrefix+id); expected != nil {
			tx.deleteRecord(inventoryPrefix + id)
			tx.replaceBackup(expected.Summary)
		}
	}

	// A recovery from the last saved state would report these backups as missing.
	tx.requestBackup(backup.ClusterUID)
	tx.addEvent(vocab.EventBackupsDeleted, "", "", text.BackupsDeleted.With(principal, len(ids)))
}

// replaceBackup calls replaceMissingBackup for all that a backup has.
func (tx *tx) replaceBackup(gone *logv1.BackupSummary) {
	tx.replaceMissingBackup(cmp.Or(gone.Uid, backup.ClusterUID), gone.Id)
	for _, volume := range gone.Volumes {
		tx.replaceMissingBackup(volume.Uid, gone.Id)
	}
}

// replaceMissingBackup makes a VM, a volume or the cluster due at once, if the missing backup was its newest one.
func (tx *tx) replaceMissingBackup(uid, backupID string) {
	saved := tx.BackupStatus(uid).GetSaved()
	if saved == nil || saved.BackupId != backupID {
		return
	}

	tx.editBackupStatus(uid, func(status *logv1.BackupStatus) {
		status.SavedIsMissing = true

		// Any later backup fulfills this request, including the one that has noticed the loss.
		if status.Request.GetRevision() <= saved.Revision {
			status.Request = &logv1.BackupRequest{Revision: saved.Revision + 1, Time: tx.wallTime()}
		}
	})
}

func (tx *tx) acceptBackupLoss(op *logv1.AcceptBackupLossOp) *logv1.Response {
	accepted := 0
	for _, expected := range slices.Collect(tx.ExpectedBackups) {
		if expected.MissingRevision != 0 && expected.MissingRevision <= op.GetSeenRevision() {
			accepted++
			tx.deleteRecord(inventoryPrefix + expected.Summary.Id)
		}
	}
	if accepted == 0 {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.NoBackupMissing)
	}

	tx.requestBackup(backup.PruningUID)
	tx.addEvent(vocab.EventBackupsGivenUp, "", "", text.BackupsGivenUp.With(accepted))
	return nil
}

func (tx *tx) clearInventory() {
	for _, expected := range slices.Collect(tx.ExpectedBackups) {
		tx.deleteRecord(inventoryPrefix + expected.Summary.Id)
	}
}
