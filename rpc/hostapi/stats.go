package hostapi

import (
	"context"
	"errors"
	"time"

	"connectrpc.com/connect"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// MaxSamples is the length of a history of stats.
const MaxSamples = 360

// Stats provides what this node has measured.
type Stats interface {
	// StatsHistory returns the samples of a VM after a time, or those of the machine if uid is empty.
	StatsHistory(uid string, after time.Time) *blixardv1.StatsHistory
}

func (s service) ReadStatsHistory(_ context.Context, req *hostv1.ReadStatsHistoryRequest) (*hostv1.ReadStatsHistoryResponse, error) {
	return &hostv1.ReadStatsHistoryResponse{History: s.host.Stats.StatsHistory(req.VmUid, req.AfterTime.AsTime())}, nil
}

// ReadStatsHistory returns a history of a node. It does not wait for a node that is known to be silent.
func (c *Client) ReadStatsHistory(ctx context.Context, node *logv1.Node, req *hostv1.ReadStatsHistoryRequest) (*blixardv1.StatsHistory, error) {
	if c.isSelf(node) {
		return c.local.Stats.StatsHistory(req.VmUid, req.AfterTime.AsTime()), nil
	}
	if c.IsSilent(node) {
		return nil, callError(node, errors.New("it does not respond to the cluster"))
	}

	const maxSampleBytes = 128
	resp, err := c.service(node.Address, noObject, connect.WithReadMaxBytes(MaxSamples*maxSampleBytes)).ReadStatsHistory(ctx, req)
	if err != nil {
		return nil, callError(node, err)
	}
	if resp.History == nil || len(resp.History.Samples) > MaxSamples {
		return nil, callError(node, errors.New("its response is not a valid history"))
	}
	return resp.History, nil
}
