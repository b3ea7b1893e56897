package restore

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/backup"
	"github.com/blixard/blixard/vmm/storage"
)

type shareStream = connect.ServerStream[blixardv1.ReadShareResponse]

// ReadShare sends the archive of a saved share. The client unpacks it with its own rights, so no host writes a path.
func (s Service) ReadShare(ctx context.Context, req *blixardv1.ReadShareRequest, stream *shareStream) error {
	choice := &blixardv1.RestoreBackupRequest{Name: req.Name, Kind: req.Kind, Time: req.Time, BackupIds: req.BackupIds, ValidateOnly: true}
	if err := validateRequest(choice); err != nil {
		return err
	}
	if err := s.readShare(ctx, req, choice, stream); err != nil {
		return explain(ctx, err, "")
	}
	return nil
}

func (s Service) readShare(ctx context.Context, req *blixardv1.ReadShareRequest, choice *blixardv1.RestoreBackupRequest, stream *shareStream) error {
	view, err := s.Store.State(ctx, backend.Linearizable)
	if err != nil {
		return err
	}
	if view.BackupConfig() == nil {
		return apierr.From(text.FailedPrecondition("", text.BackupsNotEnabled))
	}
	repo, err := s.Repositories.Open(ctx, view.BackupConfig())
	if err != nil {
		return err
	}
	defer repo.Close()
	listing, err := repo.List(ctx)
	if err != nil {
		return err
	}

	p, err := chooseBackups(sources{state: view, listing: listing, missing: backup.Missing(view, listing)}, choice)
	if err != nil {
		return err
	}
	data, err := p.chooseShare(req.Path)
	if err != nil {
		return err
	}
	item := (&plannedShare{content: data}).item("")
	if err := stream.Send(&blixardv1.ReadShareResponse{Part: &blixardv1.ReadShareResponse_Item{Item: item}}); err != nil || req.ValidateOnly {
		return err
	}

	reader := repo.OpenVolume(ctx, data.saved)
	defer reader.Close()
	return storage.CopyRaw(shareWriter{stream}, reader.Next)
}

// chooseShare returns the preferred data of the share with a path, or of the only share of the plan's VM or project.
func (p *plan) chooseShare(path string) (content, error) {
	var paths []string
	var chosen content
	for _, backup := range p.backups {
		if (candidates{backup}).find(p.kind, p.req.Name) == nil {
			continue
		}
		for _, saved := range backup.Volumes {
			if !corebackup.IsShare(saved) || slices.Contains(paths, saved.Name) {
				continue
			}
			paths = append(paths, saved.Name)
			if path == "" || path == saved.Name {
				chosen = content{backup, saved}
			}
		}
	}

	advice := "choose one with --share: " + strings.Join(paths, ", ")
	switch {
	case len(paths) == 0:
		return content{}, apierr.NotFound("the backups of "+p.req.Name+" contain no share", listAdvice)
	case chosen.saved == nil:
		return content{}, apierr.NotFound(fmt.Sprintf("the backups of %s don't contain the share %.200q", p.req.Name, path), advice)
	case path == "" && len(paths) > 1:
		return content{}, apierr.Invalid("path", "the backups of "+p.req.Name+" contain several shares", advice)
	}
	if err := p.checkNotMissing(chosen.backup); err != nil {
		return content{}, err
	}
	return chosen, p.checkFallbacks([]content{chosen})
}

type shareWriter struct{ stream *shareStream }

func (w shareWriter) Write(data []byte) (int, error) {
	if err := w.stream.Send(&blixardv1.ReadShareResponse{Part: &blixardv1.ReadShareResponse_Data{Data: data}}); err != nil {
		return 0, err
	}
	return len(data), nil
}
