package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/vmm/bootspec"
)

const (
	listBlocksTimeout  = 10 * time.Second
	parallelBlockLists = 32
)

func (s nodeService) ListBlockedServices(ctx context.Context, req *blixardv1.ListBlockedServicesRequest) (*blixardv1.ListBlockedServicesResponse, error) {
	view, err := s.store.State(ctx, !s.store.Status().Quorum) // the blocks are on the hosts
	if err != nil {
		return nil, err
	}
	if req.Node != "" && view.NodeByName(req.Node) == nil {
		return nil, apierr.From(text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "node", text.NodeNotFound, req.Node))
	}

	response := &blixardv1.ListBlockedServicesResponse{}
	var mu sync.Mutex
	var calls errgroup.Group
	calls.SetLimit(parallelBlockLists)
	for node := range view.Nodes {
		isWanted := req.Node == "" || req.Node == node.Name
		if !isWanted || node.Host == nil || node.Lost {
			continue
		}

		calls.Go(func() error {
			ctx, cancel := context.WithTimeout(ctx, listBlocksTimeout)
			defer cancel()
			blocks, err := s.hosts.KeepBlocks(ctx, node, nil)

			mu.Lock()
			defer mu.Unlock()
			response.Services = append(response.Services, blocks...)
			if err != nil {
				response.UnreachableNodes = append(response.UnreachableNodes, node.Name)
			}
			return err
		})
	}
	if err := calls.Wait(); err != nil && req.Node != "" {
		return nil, err
	}

	slices.Sort(response.UnreachableNodes)
	slices.SortFunc(response.Services, func(a, b *blixardv1.BlockedService) int {
		return cmp.Or(strings.Compare(a.Node, b.Node), strings.Compare(a.Service, b.Service))
	})
	return response, nil
}

// UnblockService reads the block, and only then the state. Package oldservice explains that order.
func (s nodeService) UnblockService(ctx context.Context, req *blixardv1.UnblockServiceRequest) (*blixardv1.BlockedService, error) {
	_, host, err := backend.Find(ctx, s.store, req.Node, backend.Linearizable, (*cluster.State).NodeByName, text.NodeNotFound)
	if err != nil {
		return nil, err
	}
	blocks, err := s.hosts.KeepBlocks(ctx, host, nil)
	if err != nil {
		return nil, err
	}

	name := strings.TrimPrefix(req.Service, bootspec.OriginalPrefix)
	i := slices.IndexFunc(blocks, func(block *blixardv1.BlockedService) bool {
		instance := strings.TrimPrefix(block.Service, bootspec.OriginalPrefix)
		return name == instance || name == instance+".service"
	})
	if i < 0 {
		return nil, apierr.NotFound(fmt.Sprintf("%s has not blocked the service %.80q", host.Name, req.Service),
			fmt.Sprintf("'%s' lists the blocked services", advice.Command{"blixard", "node", "blocked"}))
	}

	const stale = false
	view, err := s.store.State(ctx, stale)
	if err != nil {
		return nil, err
	}
	if refusal := view.CheckUnblock(blocks[i].Service); refusal != nil {
		return nil, apierr.From(refusal)
	}
	return blocks[i], s.hosts.LiftBlock(ctx, host, blocks[i])
}
