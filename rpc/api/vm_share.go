package api

import (
	"context"
	"slices"
	"strings"

	corebackup "github.com/blixard/blixard/core/backup"
	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/vmm/bootspec"
)

// AcceptShare changes no record. Only the host stores the locations, so the call works at any cluster version.
func (s vmService) AcceptShare(ctx context.Context, req *blixardv1.AcceptShareRequest) (*blixardv1.AcceptShareResponse, error) {
	view, vm, err := backend.Find(ctx, s.store, req.Name, backend.Linearizable, (*cluster.State).VM, text.VMNotFound)
	if err != nil {
		return nil, err
	}

	paths := slices.Concat(vmspec.DataPaths(vm.Spec, vm.Runner), vm.Importing)
	for _, volume := range bootspec.Imports(vm.Spec) {
		if slices.Contains(vm.Importing, volume.Origin.Source) {
			paths = append(paths, bootspec.InnerSources(volume)...)
		}
	}
	if !slices.Contains(paths, req.Path) {
		next := advice.Blixard("vm", "get", vm.Name).Quoted() + " shows why a VM waits"
		if len(paths) > 0 {
			next = "name one of its paths on the host: " + strings.Join(paths, ", ")
		}
		return nil, apierr.FailedPrecondition("the VM "+vm.Name+" has no share or image at that path", next)
	}

	host := corebackup.HostOfPaths(view, vm)
	if why := hostapi.WhyNoShares(host); why != "" {
		return nil, apierr.FailedPrecondition(why, advice.Blixard("vm", "explain", vm.Name).Quoted()+" shows what the VM needs")
	}
	if err := s.hosts.AcceptShare(ctx, host, &hostv1.AcceptShareRequest{Vm: vm.Name, Path: req.Path}); err != nil {
		return nil, err
	}
	return &blixardv1.AcceptShareResponse{Node: host.Name}, nil
}
