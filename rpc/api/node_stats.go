package api

import (
	"context"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
)

func (s nodeService) ReadStatsHistory(ctx context.Context, req *blixardv1.ReadStatsHistoryRequest) (*blixardv1.StatsHistory, error) {
	if (req.Node == "") == (req.Vm == "") {
		return nil, apierr.Invalid("node", "a history is that of either a node or a VM", "set one of the fields node and vm")
	}
	node, uid, err := s.findHistory(ctx, req)
	if err != nil {
		return nil, err
	}
	if node == nil {
		return &blixardv1.StatsHistory{}, nil
	}

	ctx, cancel := context.WithTimeout(ctx, statsTimeout)
	defer cancel()
	return s.hosts.ReadStatsHistory(ctx, node, &hostv1.ReadStatsHistoryRequest{VmUid: uid, AfterTime: req.AfterTime})
}

// findHistory returns the node with a history, which is nil for a VM without a host, and the uid of the VM. It
// reads the local state, so that graphs need no quorum.
func (s nodeService) findHistory(ctx context.Context, req *blixardv1.ReadStatsHistoryRequest) (*logv1.Node, string, error) {
	if req.Node != "" {
		_, node, err := backend.Find(ctx, s.store, req.Node, backend.Stale, (*cluster.State).NodeByName, text.NodeNotFound)
		return node, "", err
	}

	one, err := s.store.VM(ctx, req.Vm, backend.Stale)
	if err != nil {
		return nil, "", err
	}
	return one.Node, one.VM.Uid, nil
}
