package rpc

import (
	"context"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/resource"
)

// networkService is NetworkService of the public API.
type networkService struct{ *Server }

func (s networkService) CreateNetwork(ctx context.Context, req *connect.Request[blixardv1.CreateNetworkRequest]) (*connect.Response[blixardv1.Network], error) {
	m := req.Msg
	spec := &logv1.NetworkSpec{Cidr: m.GetSpec().GetCidr(), Gateway: m.GetSpec().GetGateway(), Bridge: m.GetSpec().GetBridge(), Dns: m.GetSpec().GetDns()}
	if err := refusalError(vmspec.ValidateNetwork(m.Name, spec)); err != nil {
		return toResponse[blixardv1.Network](nil, "", err)
	}
	return submitChange(ctx, s.Server, m, &logv1.Command{Tags: tagsOf(m.Labels, m.Annotations), Op: &logv1.Command_CreateNetwork{
		CreateNetwork: &logv1.CreateNetworkOp{Name: m.Name, Spec: spec}}}, s.networkOf(ctx))
}

func (s networkService) networkOf(ctx context.Context) func(*logv1.Response) *blixardv1.Network {
	return func(resp *logv1.Response) *blixardv1.Network {
		view, err := s.readState(ctx, true)
		if err != nil {
			return resource.Network(resp.GetNetwork(), 0, 0)
		}
		return networkIn(view, resp.GetNetwork())
	}
}

func networkIn(view *cluster.State, n *logv1.ClusterNetwork) *blixardv1.Network {
	size, used := view.NetworkUse(n.Name)
	return resource.Network(n, size, used)
}

func (s networkService) GetNetwork(ctx context.Context, req *connect.Request[blixardv1.GetNetworkRequest]) (*connect.Response[blixardv1.Network], error) {
	view, record, err := findNamed(ctx, s.Server, req.Msg.Name, req.Msg.Stale, (*cluster.State).Network, text.NetworkNotFound)
	if err != nil {
		return toResponse[blixardv1.Network](nil, "", err)
	}
	n := networkIn(view, record)
	view.Addresses(n.Name, func(address, vm string) bool {
		n.Status.Addresses = append(n.Status.Addresses, &blixardv1.NetworkAddress{Address: address, Vm: vm})
		return len(n.Status.Addresses) < maxPage
	})
	return toResponse(n, "", nil)
}

func (s networkService) ListNetworks(ctx context.Context, req *connect.Request[blixardv1.ListNetworksRequest]) (*connect.Response[blixardv1.ListNetworksResponse], error) {
	p, err := listPage(ctx, s.Server, req.Msg, func(view *cluster.State, after string, add func(string, *blixardv1.Network) bool) {
		view.Networks(func(n *logv1.ClusterNetwork) bool {
			return n.Name <= after || !matchesLabels(n.GetTags().GetLabels(), req.Msg.Labels) || add(n.Name, networkIn(view, n))
		})
	})
	if err != nil {
		return toResponse[blixardv1.ListNetworksResponse](nil, "", err)
	}
	return toResponse(&blixardv1.ListNetworksResponse{Networks: p.items, NextPageToken: p.next, Revision: p.revision}, "", nil)
}

func (s networkService) UpdateNetwork(ctx context.Context, req *connect.Request[blixardv1.UpdateNetworkRequest]) (*connect.Response[blixardv1.Network], error) {
	cmd, err := tagCommand(logv1.Kind_KIND_NETWORK, req.Msg)
	if err != nil {
		return toResponse[blixardv1.Network](nil, "", err)
	}
	return submitChange(ctx, s.Server, req.Msg, cmd, s.networkOf(ctx))
}

func (s networkService) DeleteNetwork(ctx context.Context, req *connect.Request[blixardv1.DeleteNetworkRequest]) (*connect.Response[blixardv1.Network], error) {
	if err := refusalError(vmspec.ValidateName(req.Msg.Name)); err != nil {
		return toResponse[blixardv1.Network](nil, "", err)
	}
	return submitChange(ctx, s.Server, req.Msg, &logv1.Command{Op: &logv1.Command_DeleteNetwork{
		DeleteNetwork: &logv1.DeleteNetworkOp{Name: req.Msg.Name}}}, s.networkOf(ctx))
}
