package api

import (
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
func NewFlakeService(
	store backend.Store, hosts *hostapi.Client, keys *hostapi.Keys, images *Images,
) blixardv1connect.FlakeServiceHandler {
	return flakeService{store, hosts, keys, images}
}

func (s flakeService) EvaluateFlake(
	ctx context.Context, req *blixardv1.EvaluateFlakeRequest, stream *connect.ServerStream[blixardv1.EvaluateFlakeResponse],
) error {
	evaluate := func(ctx context.Context) ([]*blixardv1.EvaluateFlakeResponse, error) { return s.evaluate(ctx, req) }
	heartbeat := func() error { return stream.Send(&blixardv1.EvaluateFlakeResponse{}) }
	results, err := chunk.Await(ctx, evaluate, heartbeat)
	if err != nil {
		return err
	}

	for _, result := range results {
		if err := stream.Send(result); err != nil {
			return err
		}
	}
	return nil
}

func (s flakeService) evaluate(ctx context.Context, req *blixardv1.EvaluateFlakeRequest) ([]*blixardv1.EvaluateFlakeResponse, error) {
	flake := &blixardv1.Flake{From: req.Flake.GetFrom(), Attribute: req.Flake.GetAttribute()}
	if err := hostapi.CheckFlake(flake); err != nil {
		return nil, err
	}

	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	host := chooseEvaluator(view, req.Require)
	if host == nil {
		return nil, apierr.FailedPrecondition("the flake can't be evaluated, because no responding host has Nix and allows it",
			"install Nix on a host, and run 'BLIXARD_ALLOW=nix blixard node restart' there, or start it with 'blixard serve --allow nix'")
	}

	// Only a server may download a packed flake that no VM uses yet, so this node uploads it to any other host.
	packed := flake.GetPacked()
	isStoredInCluster := len(view.Artifact(packed.GetDigest()).GetNodes()) > 0
	if isStoredInCluster && !cluster.IsServer(host) {
		if err := s.uploadFlake(ctx, host, packed); err != nil {
			return nil, err
		}
	}

	return s.hosts.EvaluateFlake(ctx, host, &hostv1.EvaluateFlakeRequest{
		Flake:     flake,
		Selection: req.Selection,
	})
}

// uploadFlake copies a packed flake from the images of the cluster to a host.
func (s flakeService) uploadFlake(ctx context.Context, host *logv1.Node, packed *blixardv1.ImageRef) error {
	sendContent := func(send func([]byte) error) error {
		return s.images.sendImage(ctx, &blixardv1.DownloadImageRequest{Name: packed.Digest}, send)
	}
	return s.hosts.WriteArtifact(ctx, host, packed, sendContent)
}

// chooseEvaluator returns a responding host with Nix, or nil, and prefers one with the labels. The same host is
// chosen each time, because it has downloaded the inputs.
func chooseEvaluator(view *cluster.State, labels map[string]string) *logv1.Node {
	if host := firstNixHost(view, labels); host != nil {
		return host
	}
	return firstNixHost(view, nil)
}

// firstNixHost returns a responding host with Nix and the labels, or nil. A cordoned host is the last choice.
func firstNixHost(view *cluster.State, labels map[string]string) *logv1.Node {
	var cordoned *logv1.Node
	for node := range listed[*logv1.Node](view, "", labels, index.HasNix) {
		if node.Host.Suspect || node.Host.EpochState != logv1.EpochState_EPOCH_STATE_ACTIVE {
			continue
		}
		if !node.Cordoned {
			return node
		}
		if cordoned == nil {
			cordoned = node
		}
	}
	return cordoned
}

func (s flakeService) EnsureHostKey(ctx context.Context, req *blixardv1.EnsureHostKeyRequest) (*blixardv1.HostKey, error) {
	key, err := s.keys.Ensure(ctx, req.Name, req.ReplacePublicKey)
	if err != nil {
		return nil, err
	}
	return &blixardv1.HostKey{Name: key.GetVm(), PublicKey: key.GetPublicKey(), AgeRecipient: key.GetAgeRecipient()}, nil
}
