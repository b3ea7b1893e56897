package api

import (
	"context"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/index"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/hostapi"
)

type flakeService struct {
	store backend.Store
	hosts *hostapi.Client
	keys  *hostapi.Keys
}

// NewFlakeService returns FlakeService of the public API.
func NewFlakeService(store backend.Store, hosts *hostapi.Client, keys *hostapi.Keys) blixardv1connect.FlakeServiceHandler {
	return flakeService{store, hosts, keys}
}

func (s flakeService) EvaluateFlake(
	ctx context.Context, req *blixardv1.EvaluateFlakeRequest, stream *connect.ServerStream[blixardv1.EvaluateFlakeResponse],
) error {
	if err := hostapi.CheckEvaluation(req); err != nil {
		return err
	}
	evaluate := func(ctx context.Context, progress func(string)) ([]*blixardv1.EvaluateFlakeResponse, error) {
		return s.evaluate(ctx, req, progress)
	}
	return hostapi.SendEvaluation(ctx, evaluate, stream.Send)
}

func (s flakeService) evaluate(
	ctx context.Context, req *blixardv1.EvaluateFlakeRequest, progress func(string),
) ([]*blixardv1.EvaluateFlakeResponse, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	host := chooseEvaluator(view, req.Require)
	if host == nil {
		return nil, apierr.FailedPrecondition("the flake can't be evaluated, because no responding host has Nix and allows it",
			"install Nix on a host, and run 'BLIXARD_ALLOW=nix blixard node restart' there, or start it with 'blixard serve --allow nix'")
	}
	return s.hosts.EvaluateFlake(ctx, host, req, progress)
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
