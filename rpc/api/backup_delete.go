package api

import (
	"context"
	"slices"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

func (s backupService) DeleteBackups(
	ctx context.Context, req *blixardv1.DeleteBackupsRequest, stream *connect.ServerStream[blixardv1.DeleteBackupsResponse],
) error {
	if len(req.Names) == 0 {
		return apierr.Invalid("names", "the request names no backup", "'blixard backup list' shows the backups")
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	if view.BackupConfig() == nil {
		return errNeverEnabled
	}

	deletion := &backup.Deletion{
		Store:        s.store,
		Repositories: s.repositories,
		Names:        req.Names,
		Principal:    gate.CallerOf(ctx).Name,
		Step: func(step string) {
			_ = stream.Send(&blixardv1.DeleteBackupsResponse{Message: step}) // a client that has gone has also ended ctx
		},
	}

	var chosen []*logv1.BackupSummary
	var freedBytes uint64
	if req.DryRun {
		chosen, err = s.planDeletion(ctx, deletion, view)
	} else {
		chosen, freedBytes, err = deletion.Run(ctx)
	}
	if err != nil {
		return s.explainRestic(err)
	}

	slices.Reverse(chosen)
	return stream.Send(&blixardv1.DeleteBackupsResponse{Backups: resource.Each(chosen, resource.Backup), FreedBytes: freedBytes})
}

func (s backupService) planDeletion(ctx context.Context, deletion *backup.Deletion, view *cluster.State) ([]*logv1.BackupSummary, error) {
	release, err := s.acquire(ctx)
	if err != nil {
		return nil, err
	}
	defer release()
	return deletion.Plan(ctx, view)
}
