package api

import (
	"cmp"
	"context"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
	"github.com/blixard/blixard/rpc/hostapi"
)

type flakeService struct {
	store  backend.Store
	hosts  *hostapi.Client
	keys   *hostapi.Keys
	images *Images
}

// NewFlakeService returns FlakeService of the public API.
func NewFlakeService(store backend.Store, hosts *hostapi.Client, keys *hostapi.Keys, images *Images) blixardv1connect.FlakeServiceHandler {
	return flakeService{store, hosts, keys, images}
}

func (s flakeService) EvaluateFlake(
	ctx context.Context, req *blixardv1.EvaluateFlakeRequest, stream *connect.ServerStream[blixardv1.EvaluateFlakeResponse],
) error {
	results, err := chunk.Await(ctx,
		func(ctx context.Context) ([]*blixardv1.EvaluateFlakeResponse, error) { return s.evaluate(ctx, req) },
		func() error { return stream.Send(&blixardv1.EvaluateFlakeResponse{}) })
	for i := 0; err == nil && i < len(results); i++ {
		err = stream.Send(results[i])
	}
	return err
}

func (s flakeService) evaluate(ctx context.Context, req *blixardv1.EvaluateFlakeRequest) ([]*blixardv1.EvaluateFlakeResponse, error) {
	flake := &blixardv1.Flake{From: req.Flake.GetFrom(), Attribute: req.Flake.GetAttribute()}
	if err := hostapi.CheckFlake(flake); err != nil {
		return nil, err
	}
	view, err := s.store.State(ctx, false)
	if err != nil {
		return nil, err
	}
	host := chooseEvaluator(view, req.Require)
	if host == nil {
		return nil, apierr.FailedPrecondition("the flake can't be evaluated, because no responding host has Nix",
			"install Nix on a host, and restart its daemon with --allow nix; 'blixard node list' shows the hosts")
	}
	packed := flake.GetPacked()
	addresses := backend.Addresses(view, view.Artifact(packed.GetDigest()).GetNodes())
	if len(addresses) > 0 && !cluster.IsServer(host) { // such a host may not fetch the flake, because no VM needs it yet
		err := s.hosts.WriteArtifact(ctx, host, packed, func(send func([]byte) error) error {
			return s.images.sendImage(ctx, &blixardv1.DownloadImageRequest{Name: packed.Digest}, send)
		})
		if err != nil {
			return nil, err
		}
	}
	return s.hosts.EvaluateFlake(ctx, host, &hostv1.EvaluateFlakeRequest{Flake: flake, Addresses: addresses, Selection: req.Selection})
}

// chooseEvaluator returns a responding host with Nix, or nil. The same host is chosen each time,
// because it has downloaded the inputs.
func chooseEvaluator(view *cluster.State, labels map[string]string) (best *logv1.Node) {
	for _, wanted := range []map[string]string{labels, nil} {
		for n := range listed[*logv1.Node](view, "", wanted, index.HasNix) {
			if n.Host.Suspect || n.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
				continue
			}
			if !n.Cordoned {
				return n
			}
			best = cmp.Or(best, n)
		}
		if best != nil {
			break
		}
	}
	return best
}

func (s flakeService) EnsureHostKey(ctx context.Context, req *blixardv1.EnsureHostKeyRequest) (*blixardv1.HostKey, error) {
	k, err := s.keys.Ensure(ctx, req.Name, req.ReplacePublicKey)
	return &blixardv1.HostKey{Name: k.GetVm(), PublicKey: k.GetPublicKey(), AgeRecipient: k.GetAgeRecipient()}, err
}
