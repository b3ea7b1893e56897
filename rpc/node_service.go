package rpc

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/resource"
)

// nodeService is NodeService of the public API.
type nodeService struct{ *Server }

func (s nodeService) GetNode(ctx context.Context, req *connect.Request[blixardv1.GetNodeRequest]) (*connect.Response[blixardv1.Node], error) {
	view, record, err := findNamed(ctx, s.Server, req.Msg.Name, req.Msg.Stale, (*cluster.State).NodeByName, text.NodeNotFound)
	if err != nil {
		return toResponse[blixardv1.Node](nil, "", err)
	}
	n := resource.Node(record, view.Unready(record))
	n.Status.Details = resource.NodeDetails(record.GetHost().GetFacts())
	if n.Status.Drain != nil {
		n.Status.Drain.Moves = resource.Each(view.DrainMoves(false, record), resource.DrainMove)
	}
	return toResponse(n, "", nil)
}

func (s nodeService) ListNodes(ctx context.Context, req *connect.Request[blixardv1.ListNodesRequest]) (*connect.Response[blixardv1.ListNodesResponse], error) {
	p, err := listPage(ctx, s.Server, req.Msg, func(view *cluster.State, after string, add func(string, *blixardv1.Node) bool) {
		all := nodesOf(view)
		slices.SortFunc(all, func(a, b *logv1.Node) int { return cmp.Compare(a.Name, b.Name) })
		for _, n := range all {
			if n.Name > after && matchesLabels(cluster.LabelsOf(n), req.Msg.Labels) && !add(n.Name, resource.Node(n, view.Unready(n))) {
				return
			}
		}
	})
	if err != nil {
		return toResponse[blixardv1.ListNodesResponse](nil, "", err)
	}
	return toResponse(&blixardv1.ListNodesResponse{Nodes: p.items, NextPageToken: p.next, Revision: p.revision}, "", nil)
}

func (s nodeService) UpdateNode(ctx context.Context, req *connect.Request[blixardv1.UpdateNodeRequest]) (*connect.Response[blixardv1.Node], error) {
	cmd, err := tagCommand(logv1.Kind_KIND_NODE, req.Msg)
	if err == nil {
		err = s.checkLabelRemoval(ctx, req.Msg)
	}
	if err != nil {
		return toResponse[blixardv1.Node](nil, "", err)
	}
	return s.changeNode(ctx, req.Msg, cmd)
}

func (s nodeService) CordonNode(ctx context.Context, req *connect.Request[blixardv1.CordonNodeRequest]) (*connect.Response[blixardv1.Node], error) {
	return s.changeNode(ctx, req.Msg, &logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: req.Msg.Name, Cordoned: true}}})
}

func (s nodeService) UncordonNode(ctx context.Context, req *connect.Request[blixardv1.UncordonNodeRequest]) (*connect.Response[blixardv1.Node], error) {
	return s.changeNode(ctx, req.Msg, &logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: req.Msg.Name}}})
}

func (s nodeService) DrainNode(ctx context.Context, req *connect.Request[blixardv1.DrainNodeRequest]) (*connect.Response[blixardv1.Node], error) {
	m := req.Msg
	return s.changeNode(ctx, m, &logv1.Command{Op: &logv1.Command_Drain{Drain: &logv1.DrainOp{Name: m.Name, Parallel: m.Parallel, StopLocal: m.StopLocal}}})
}

func (s nodeService) RestoreNode(ctx context.Context, req *connect.Request[blixardv1.RestoreNodeRequest]) (*connect.Response[blixardv1.Node], error) {
	return s.changeNode(ctx, req.Msg, &logv1.Command{Op: &logv1.Command_RestoreNode{RestoreNode: &logv1.RestoreNodeOp{Name: req.Msg.Name}}})
}

func nodesOf(view *cluster.State) (list []*logv1.Node) {
	view.Nodes(func(n *logv1.Node) bool {
		list = append(list, n)
		return true
	})
	return list
}

// PlanNodeDrain returns what would become of the VMs of nodes.
func (s nodeService) PlanNodeDrain(ctx context.Context, req *connect.Request[blixardv1.PlanNodeDrainRequest]) (*connect.Response[blixardv1.PlanNodeDrainResponse], error) {
	m := req.Msg
	if len(m.Names) == 0 {
		return toResponse[blixardv1.PlanNodeDrainResponse](nil, "", apierr.Refuse(logv1.ErrorCode_ERROR_CODE_INVALID, "names", "the request names no node", "name at least one"))
	}
	view, err := s.readState(ctx, false)
	if err != nil {
		return toResponse[blixardv1.PlanNodeDrainResponse](nil, "", err)
	}
	var nodes []*logv1.Node
	for _, name := range m.Names {
		if bad := cmp.Or(vmspec.ValidateName(name), view.MayDrain(&logv1.DrainOp{Name: name, StopLocal: m.StopLocal})); bad != nil {
			return toResponse[blixardv1.PlanNodeDrainResponse](nil, "", refusalError(bad))
		}
		if n := view.NodeByName(name); !slices.Contains(nodes, n) {
			nodes = append(nodes, n)
		}
	}
	return toResponse(&blixardv1.PlanNodeDrainResponse{Moves: resource.Each(view.DrainMoves(m.StopLocal, nodes...), resource.DrainMove)}, "", nil)
}

func (s nodeService) ConfirmNodeOff(ctx context.Context, req *connect.Request[blixardv1.ConfirmNodeOffRequest]) (*connect.Response[blixardv1.Node], error) {
	m := req.Msg
	op := &logv1.ConfirmOffOp{Name: m.Name}
	view, err := s.readState(ctx, false)
	if err == nil {
		n := view.NodeByName(m.Name)
		op.Epoch = n.GetHost().GetEpoch() // the confirmation covers no later one
		since := m.UnreachableSince
		if n != nil && since != nil && !since.AsTime().Equal(n.GetHost().GetSilentSince().AsTime()) {
			err = apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "unreachable_since", m.Name+" has responded in the meantime", "'blixard node get "+m.Name+"' shows its state")
		}
	}
	if err != nil {
		return toResponse[blixardv1.Node](nil, "", err)
	}
	return s.changeNode(ctx, m, &logv1.Command{Op: &logv1.Command_ConfirmOff{ConfirmOff: op}})
}

// checkLabelRemoval refuses to remove labels that a host was started with: they would remain.
func (s nodeService) checkLabelRemoval(ctx context.Context, m *blixardv1.UpdateNodeRequest) error {
	view, err := s.readState(ctx, true)
	if err != nil {
		return err
	}
	n := view.NodeByName(m.Name)
	for _, path := range m.UpdateMask {
		key, ok := strings.CutPrefix(path, "labels.")
		if _, set := m.Labels[key]; !ok || set {
			continue
		}
		value, started := n.GetHost().GetFacts().GetLabels()[key]
		if _, changed := n.GetTags().GetLabels()[key]; started && !changed {
			return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, path,
				fmt.Sprintf("the label %s of node %s cannot be removed: the node was started with --label %s=%s", key, m.Name, key, value),
				fmt.Sprintf("restart the node without this label, or change its value: blixard node label %s %s=VALUE", m.Name, key))
		}
	}
	return nil
}
