package api

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/hostapi"
)

const (
	// measureSharesTimeout bounds a whole call, because a plan waits for it. The shares that are left then have no size.
	measureSharesTimeout = 20 * time.Second
	// parallelShares limits the shares that hosts read at one time for one call.
	parallelShares = 8
)

func (s backupService) MeasureShares(ctx context.Context, req *blixardv1.MeasureSharesRequest) (*blixardv1.MeasureSharesResponse, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	vms, err := vmsToMeasure(view, req)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, measureSharesTimeout)
	defer cancel()

	resp := &blixardv1.MeasureSharesResponse{}
	var measuring sync.WaitGroup
	semaphore := make(chan struct{}, parallelShares)
	for _, vm := range vms {
		host := corebackup.HostOfPaths(view, vm)
		for _, share := range corebackup.PathsOf(view, vm).Shares {
			out := &blixardv1.MeasuredShare{Vm: vm.Name, Path: share.Path}
			resp.Shares = append(resp.Shares, out)
			if host == nil {
				continue
			}

			semaphore <- struct{}{}
			measuring.Go(func() {
				defer func() { <-semaphore }()
				s.measureShare(ctx, host, hostapi.ShareOf(vm, share), out)
			})
		}
	}
	measuring.Wait()
	return resp, nil
}

func (s backupService) measureShare(ctx context.Context, host *logv1.Node, share *hostv1.HostShare, out *blixardv1.MeasuredShare) {
	result, err := s.hosts.InspectShare(ctx, host, &hostv1.InspectShareRequest{Share: share})

	// The first start creates a missing directory.
	if errors.Join(err, ctx.Err()) != nil || !result.Exists {
		return
	}

	out.Problem = result.Obstacle
	if result.Obstacle == "" {
		out.SizeBytes = &result.Bytes
	}
}

// vmsToMeasure returns the VMs of a request with the specs that it gives them, sorted by name.
func vmsToMeasure(view *cluster.State, req *blixardv1.MeasureSharesRequest) (vms []*logv1.VM, _ error) {
	if len(req.Vms) == 0 {
		subjects, _ := corebackup.Coverage(view)
		for _, subject := range subjects {
			if subject.Kind == corebackup.KindVM {
				vms = append(vms, subject.VM)
			}
		}
		return vms, nil
	}

	// Only with a single host is the place of a new VM known.
	var onlyHost uint64
	for node := range view.Nodes {
		if node.GetHost() != nil && view.HostCount() == 1 && !node.Lost {
			onlyHost = node.Id
		}
	}

	for _, name := range slices.Sorted(maps.Keys(req.Vms)) {
		if err := vmspec.CheckPodSize(req.Vms[name]); err != nil {
			return nil, apierr.From(err)
		}
		planned := &logv1.VM{Name: name, Spec: req.Vms[name], ShareNodeId: onlyHost}
		if host := corebackup.HostOfPaths(view, view.VM(name)); host != nil {
			planned.ShareNodeId = host.Id
		}
		vms = append(vms, planned)
	}
	return vms, nil
}
