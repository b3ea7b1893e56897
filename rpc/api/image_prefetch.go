package api

import (
	"context"
	"slices"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
)

func (s imageService) PrefetchImage(
	ctx context.Context, req *blixardv1.PrefetchImageRequest, stream *connect.ServerStream[blixardv1.PrefetchImageResponse],
) error {
	view, artifact, err := s.findImage(ctx, req.Name, backend.Linearizable)
	if err != nil {
		return err
	}
	host := view.NodeByName(req.Node)
	if host.GetHost() == nil {
		return apierr.NotFound("the cluster has no host with this name", "'blixard node list' shows the hosts")
	}

	progress := &blixardv1.PrefetchImageResponse{SizeBytes: artifact.Size}
	if err := stream.Send(progress); err != nil {
		return err
	}
	if slices.Contains(artifact.Nodes, host.Id) {
		return nil
	}

	// A download from the end of the image copies the image to this node, and sends nothing.
	if host.Id == s.store.Identity().ID {
		discard := func([]byte) error { return nil }
		return s.sendImage(ctx, &blixardv1.DownloadImageRequest{Name: artifact.Digest, Offset: artifact.Size}, discard)
	}

	ref := &blixardv1.ImageRef{Digest: artifact.Digest, SizeBytes: artifact.Size}
	return s.hosts.WriteArtifact(ctx, host, ref, func(send func([]byte) error) error {
		sendWithProgress := func(data []byte) error {
			progress.SentBytes += uint64(len(data))
			if err := stream.Send(progress); err != nil {
				return err
			}
			return send(data)
		}
		return s.sendImage(ctx, &blixardv1.DownloadImageRequest{Name: artifact.Digest}, sendWithProgress)
	})
}
