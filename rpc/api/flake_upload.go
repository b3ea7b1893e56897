package api

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/nixflake/nixstore"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/chunk"
)

const allowNixAdvice = "install Nix on the host, and run 'BLIXARD_ALLOW=nix blixard node restart' there, or start it with 'blixard serve --allow nix'"

func (s flakeService) FindMissingPaths(ctx context.Context, req *blixardv1.FindMissingPathsRequest) (*blixardv1.FindMissingPathsResponse, error) {
	if err := nixstore.CheckPaths(req.Paths...); err != nil {
		return nil, apierr.Invalid("paths", err.Error(), "send the paths of a closure, as nix-store lists them")
	}
	host, err := s.hostForUpload(ctx, req.Node, req.Require)
	if err != nil {
		return nil, err
	}

	missing, err := s.hosts.FindMissingPaths(ctx, host, req.Paths)
	if err != nil {
		return nil, storeError(host, err)
	}
	return &blixardv1.FindMissingPathsResponse{Node: host.Name, MissingPaths: missing}, nil
}

// hostForUpload returns the host with a name, which must allow Nix. Without a name, it chooses such a host.
func (s flakeService) hostForUpload(ctx context.Context, name string, labels map[string]string) (*logv1.Node, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	if name == "" {
		if host := chooseEvaluator(view, labels); host != nil {
			return host, nil
		}
		return nil, apierr.FailedPrecondition("no responding host has Nix and allows it", allowNixAdvice)
	}

	host := view.NodeByName(name)
	if host == nil || host.Lost {
		return nil, backend.NotFound(text.NodeNotFound, name)
	}
	if !host.GetHost().GetFacts().GetNix() {
		return nil, apierr.FailedPrecondition("the node "+name+" is not a host that has Nix and allows it", allowNixAdvice)
	}
	return host, nil
}

func (s flakeService) UploadClosure(
	ctx context.Context, stream *connect.ClientStream[blixardv1.UploadClosureRequest],
) (*blixardv1.UploadClosureResponse, error) {
	defer chunk.Drain(ctx, stream)

	first, err := chunk.Receive(stream)
	if err != nil && err != io.EOF {
		return nil, err
	}
	header := first.GetHeader()
	if header.GetNode() == "" {
		return nil, apierr.Invalid("header", "the first message has no header with a node", "send the node that FindMissingPaths has returned")
	}
	if err := nixstore.CheckPaths(header.StorePath); err != nil {
		return nil, apierr.Invalid("header.store_path", err.Error(), "send the path of a derivation or of a built runner")
	}
	host, err := s.hostForUpload(ctx, header.Node, nil)
	if err != nil {
		return nil, err
	}

	received := chunk.NewReader(func() ([]byte, error) {
		message, err := chunk.Receive(stream)
		return message.GetData(), err
	})
	export, err := nixstore.Decompress(received)
	if err != nil {
		return nil, err
	}

	err = s.hosts.WriteClosure(ctx, host, header.StorePath, export)
	switch {
	case err == nil:
		return &blixardv1.UploadClosureResponse{}, nil
	case received.Err() != nil:
		return nil, received.Err()
	}
	return nil, storeError(host, err)
}

// storeError converts an error of a host's Nix store into a refusal.
func storeError(host *logv1.Node, err error) error {
	if isRefusal(err) || errors.Is(err, context.Canceled) {
		return err
	}

	message := strings.ToValidUTF8(fmt.Sprintf("the Nix store of the host %s can't take the paths: %v", host.Name, err), "?")
	if errors.Is(err, nixstore.ErrIncomplete) {
		return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_CONFLICT, "", message, "try again")
	}
	return apierr.FailedPrecondition(message, "check that the host has free space and the same store directory, "+
		"and that its daemon runs as root or as one of Nix's trusted-users")
}
