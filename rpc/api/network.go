package api

import (
	"context"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/resource"
)

type networkService struct{ editor }

// NewNetworkService returns NetworkService of the public API.
func NewNetworkService(store backend.Store, changes *gate.Submitter) blixardv1connect.NetworkServiceHandler {
	return networkService{editor{store, changes}}
}

func (s networkService) CreateNetwork(ctx context.Context, req *blixardv1.CreateNetworkRequest) (*blixardv1.Network, error) {
	cmd, err := createNetworkCommand(req)
	if err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, cmd, s.networkOf(ctx))
}

func createNetworkCommand(req *blixardv1.CreateNetworkRequest) (*logv1.Command, error) {
	spec := resource.NetworkSpecRecord(req.Spec)
	if err := apierr.From(vmspec.ValidateNetwork(req.Name, spec)); err != nil {
		return nil, err
	}

	op := &logv1.CreateNetworkOp{Name: req.Name, Spec: spec}
	return &logv1.Command{
		Project: req.Project,
		Tags:    tagsOf(req.Labels, req.Annotations),
		Op:      &logv1.Command_CreateNetwork{CreateNetwork: op},
	}, nil
}

func (s networkService) networkOf(ctx context.Context) func(*logv1.Response) *blixardv1.Network {
	return func(resp *logv1.Response) *blixardv1.Network {
		view, err := s.store.State(ctx, backend.Stale)
		if err != nil {
			return resource.Network(resp.GetNetwork(), 0, 0)
		}
		return networkIn(view, resp.GetNetwork())
	}
}

func networkIn(view *cluster.State, n *logv1.ClusterNetwork) *blixardv1.Network {
	size, used := view.Addresses().Use(n.Spec)
	return resource.Network(n, size, used)
}

func (s networkService) GetNetwork(ctx context.Context, req *blixardv1.GetNetworkRequest) (*blixardv1.Network, error) {
	view, record, err := backend.Find(ctx, s.store, req.Name, req.Stale, (*cluster.State).Network, text.NetworkNotFound)
	if err != nil {
		return nil, err
	}

	out := networkIn(view, record)
	for address, owner := range view.Addresses().Owners(record.Spec) {
		if len(out.Status.Addresses) == maxPage {
			break
		}
		out.Status.Addresses = append(out.Status.Addresses, &blixardv1.NetworkAddress{
			Address: address,
			Vm:      owner.VM,
			Node:    view.Node(owner.Node).GetName(),
			Service: owner.Service,
		})
	}
	return out, nil
}

func (s networkService) ListNetworks(
	ctx context.Context, req *blixardv1.ListNetworksRequest,
) (*blixardv1.ListNetworksResponse, error) {
	p, err := listPage(ctx, s.store, req, func(view *cluster.State, after string, add func(string, *blixardv1.Network) bool) {
		for network := range listed[*logv1.ClusterNetwork](view, after, req.Labels) {
			if !add(network.Name, networkIn(view, network)) {
				return
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return &blixardv1.ListNetworksResponse{Networks: p.items, NextPageToken: p.next, Revision: p.revision}, nil
}

func (s networkService) UpdateNetwork(ctx context.Context, req *blixardv1.UpdateNetworkRequest) (*blixardv1.Network, error) {
	cmd, err := tagCommand(logv1.Kind_KIND_NETWORK, req)
	if err != nil {
		return nil, err
	}
	return submitChange(ctx, s.changes, req, cmd, s.networkOf(ctx))
}

func (s networkService) AllowHostPorts(ctx context.Context, req *blixardv1.AllowHostPortsRequest) (*blixardv1.Network, error) {
	if err := apierr.From(vmspec.ValidateName(req.Name)); err != nil {
		return nil, err
	}
	op := &logv1.AllowHostPortsOp{
		Name:   req.Name,
		Ports:  resource.Each(req.Ports, resource.PortRangeRecord),
		Remove: req.Remove,
	}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: &logv1.Command_AllowHostPorts{AllowHostPorts: op}}, s.networkOf(ctx))
}

func (s networkService) DeleteNetwork(ctx context.Context, req *blixardv1.DeleteNetworkRequest) (*blixardv1.Network, error) {
	if err := apierr.From(vmspec.ValidateName(req.Name)); err != nil {
		return nil, err
	}
	op := &logv1.Command_DeleteNetwork{DeleteNetwork: &logv1.DeleteNetworkOp{Name: req.Name}}
	return submitChange(ctx, s.changes, req, &logv1.Command{Op: op}, s.networkOf(ctx))
}

func (s networkService) CheckFirewalls(ctx context.Context, req *blixardv1.CheckFirewallsRequest) (*blixardv1.CheckFirewallsResponse, error) {
	if len(req.Vms) > maxPage {
		return nil, apierr.Invalid("vms", "the request names more than 1000 VMs", "make several calls")
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}
	if req.Node != "" && view.NodeByName(req.Node) == nil {
		return nil, apierr.From(text.Error(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, "", text.NodeNotFound, req.Node))
	}
	return resource.Firewalls(view, req), nil
}
