package cluster

import (
	"github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// maxWriterIDBytes is the length to which package backup cuts the texts of a repository.
const maxWriterIDBytes = 1024

// resumePruning records that another writer of the repository has ended.
func (tx *tx) resumePruning(op *logv1.ResumePruningOp) *logv1.Response {
	if len(op.ClusterId) > maxWriterIDBytes {
		return &logv1.Response{Error: text.Invalid("cluster_id", text.SettingTooLong, len(op.ClusterId), maxWriterIDBytes)}
	}
	if !backup.IsEnabled(tx.State) {
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.BackupsNotEnabled)
	}

	config := clone(tx.BackupConfig())
	ended := &logv1.BackupWriter{ClusterId: op.ClusterId, Generation: op.Generation, Revision: op.WriterRevision}
	config.EndedWriters = backup.AddWriter(config.EndedWriters, ended)
	tx.putRecord(backupConfigKey, config)

	if tx.BackupStatus(backup.PruningUID).GetSaved().GetOtherWriter() != nil {
		tx.requestBackup(backup.PruningUID)
	}
	tx.addEvent(vocab.EventPruningResumed, "", "", text.PruningResumed.With(op.ClusterId, op.Generation))
	return nil
}
