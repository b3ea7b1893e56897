package api

import (
	"context"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

func (s backupService) ResumePruning(ctx context.Context, req *blixardv1.ResumePruningRequest) (*blixardv1.BackupStatus, error) {
	op := &logv1.ResumePruningOp{ClusterId: req.ClusterId, Generation: req.Generation, WriterRevision: req.WriterRevision}
	return s.submit(ctx, req.RequestId, &logv1.Command{Op: &logv1.Command_ResumePruning{ResumePruning: op}})
}

// otherWriter returns BackupStatus.other_writer.
func otherWriter(view *cluster.State) *blixardv1.BackupWriter {
	writer := corebackup.BlockingWriter(view)
	if writer == nil {
		return nil
	}
	return &blixardv1.BackupWriter{ClusterId: writer.ClusterId, Generation: writer.Generation, Revision: writer.Revision}
}
