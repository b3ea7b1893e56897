package api

import (
	"context"
	"slices"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

func (s imageService) PrefetchImage(
	ctx context.Context, req *blixardv1.PrefetchImageRequest, stream *connect.ServerStream[blixardv1.PrefetchImageResponse],
) error {
	view, a, err := s.findImage(ctx, req.Name, false)
	if err != nil {
		return err
	}
	host := view.NodeByName(req.Node)
	if host.GetHost() == nil {
		return apierr.NotFound("the cluster has no host with this name", "'blixard node list' shows the hosts")
	}
	progress := &blixardv1.PrefetchImageResponse{SizeBytes: a.Size}
	if err := stream.Send(progress); err != nil || slices.Contains(a.Nodes, host.Id) {
		return err
	}
	if host.Id == s.store.Identity().ID {
		return s.sendImage(ctx, &blixardv1.DownloadImageRequest{Name: a.Digest, Offset: a.Size}, func([]byte) error { return nil })
	}
	return s.hosts.WriteArtifact(ctx, host, &blixardv1.ImageRef{Digest: a.Digest, SizeBytes: a.Size}, func(send func([]byte) error) error {
		return s.sendImage(ctx, &blixardv1.DownloadImageRequest{Name: a.Digest}, func(data []byte) error {
			progress.SentBytes += uint64(len(data))
			if err := stream.Send(progress); err != nil {
				return err
			}
			return send(data)
		})
	})
}
