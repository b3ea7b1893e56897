package hostapi

import (
	"context"
	"errors"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// Blocks has the services of microvm.nix that this host has blocked: see package oldservice.
type Blocks interface {
	KeepBlocks(ctx context.Context, wanted []*blixardv1.BlockedService) ([]*blixardv1.BlockedService, error)
	LiftBlock(ctx context.Context, service, vmUID string) error
}

func (s service) KeepBlocks(ctx context.Context, req *hostv1.KeepBlocksRequest) (*hostv1.KeepBlocksResponse, error) {
	blocks, err := s.host.Blocks.KeepBlocks(ctx, req.Blocks)
	return &hostv1.KeepBlocksResponse{Blocks: blocks}, refusal(err)
}

func (s service) LiftBlock(ctx context.Context, req *hostv1.LiftBlockRequest) (*hostv1.LiftBlockResponse, error) {
	return &hostv1.LiftBlockResponse{}, refusal(s.host.Blocks.LiftBlock(ctx, req.Service, req.VmUid))
}

// KeepBlocks has a host block the wanted services, which may be none, and returns all its blocks.
func (c *Client) KeepBlocks(ctx context.Context, host *logv1.Node, wanted []*blixardv1.BlockedService) (blocks []*blixardv1.BlockedService, err error) {
	switch {
	case c.isSelf(host):
		blocks, err = c.local.Blocks.KeepBlocks(ctx, wanted)
		err = refusal(err)
	case c.IsSilent(host):
		err = callError(host, errors.New("it does not respond to the cluster"))
	default:
		const maxMessage = 1 << 20
		var response *hostv1.KeepBlocksResponse
		response, err = c.service(host.Address, noObject, connect.WithReadMaxBytes(maxMessage)).KeepBlocks(ctx, &hostv1.KeepBlocksRequest{Blocks: wanted})
		blocks = response.GetBlocks()
		err = blockError(host, err)
	}

	for _, block := range blocks {
		block.Node = host.Name
	}
	return blocks, err
}

// LiftBlock has a host lift a block that KeepBlocks has returned.
func (c *Client) LiftBlock(ctx context.Context, host *logv1.Node, block *blixardv1.BlockedService) error {
	if c.isSelf(host) {
		return refusal(c.local.Blocks.LiftBlock(ctx, block.Service, block.VmUid))
	}
	_, err := c.service(host.Address, noObject).LiftBlock(ctx, &hostv1.LiftBlockRequest{Service: block.Service, VmUid: block.VmUid})
	return blockError(host, err)
}

// blockError is callError, except that the refusal of a host is not an internal error.
func blockError(host *logv1.Node, err error) error {
	switch {
	case !connect.IsWireError(err):
		return callError(host, err)
	case connect.CodeOf(err) == connect.CodeUnavailable: // its daemon is starting or stopping
		return apierr.Unavailable(callError(host, err).Error(), "")
	}
	return apierr.FailedPrecondition(callError(host, err).Error(), "")
}
