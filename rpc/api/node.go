package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/rehearse"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/blixard/v1/blixardv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/resource"
)

type nodeService struct {
	editor
	hosts *hostapi.Client
}

// NewNodeService returns NodeService of the public API.
func NewNodeService(store backend.Store, changes *gate.Submitter, hosts *hostapi.Client) blixardv1connect.NodeServiceHandler {
	return nodeService{editor{store, changes}, hosts}
}

func (s nodeService) GetNode(ctx context.Context, req *blixardv1.GetNodeRequest) (*blixardv1.Node, error) {
	view, record, err := backend.Find(ctx, s.store, req.Name, req.Stale, (*cluster.State).NodeByName, text.NodeNotFound)
	if err != nil {
		return nil, err
	}

	out := withoutStalePhase(s.store.Status(), resource.Node(view, record))
	out.Status.Details = append(resource.NodeDetails(record.GetHost().GetFacts()), resource.NetworkDetails(view, record)...)
	if out.Status.Drain != nil {
		out.Status.Drain.Moves = resource.Each(view.DrainProgress(record), resource.DrainMove)
		out.Status.Drain.Copies = resource.DrainCopies(view, record)
		out.Status.Drain.Systems = resource.Each(view.HandOvers(record), resource.DrainSystem)
	}
	return out, nil
}

func (s nodeService) ListNodes(ctx context.Context, req *blixardv1.ListNodesRequest) (*blixardv1.ListNodesResponse, error) {
	p, err := listPage(ctx, s.store, req, func(view *cluster.State, after string, add func(string, *blixardv1.Node) bool) {
		st := s.store.Status()
		for n := range listed[*logv1.Node](view, after, req.Labels) {
			if !add(n.Name, withoutStalePhase(st, resource.Node(view, n))) {
				return
			}
		}
	})
	if err != nil {
		return nil, err
	}
	return &blixardv1.ListNodesResponse{Nodes: p.items, NextPageToken: p.next, Revision: p.revision}, nil
}

func (s nodeService) UpdateNode(ctx context.Context, req *blixardv1.UpdateNodeRequest) (*blixardv1.Node, error) {
	cmd, err := tagCommand(logv1.Kind_KIND_NODE, req)
	if err != nil {
		return nil, err
	}
	if err := s.checkLabelRemoval(ctx, req); err != nil {
		return nil, err
	}
	return s.changeNode(ctx, req, cmd)
}

func (s nodeService) CordonNode(ctx context.Context, req *blixardv1.CordonNodeRequest) (*blixardv1.Node, error) {
	return s.changeNode(ctx, req, &logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: req.Name, Cordoned: true}}})
}

func (s nodeService) UncordonNode(ctx context.Context, req *blixardv1.UncordonNodeRequest) (*blixardv1.Node, error) {
	return s.changeNode(ctx, req, &logv1.Command{Op: &logv1.Command_Cordon{Cordon: &logv1.CordonOp{Name: req.Name}}})
}

func (s nodeService) AcceptNodeAddresses(ctx context.Context, req *blixardv1.AcceptNodeAddressesRequest) (*blixardv1.Node, error) {
	op := &logv1.AcceptAddressesOp{Name: req.Name, Addresses: req.Addresses}
	return s.changeNode(ctx, req, &logv1.Command{Op: &logv1.Command_AcceptAddresses{AcceptAddresses: op}})
}

func (s nodeService) DrainNode(ctx context.Context, req *blixardv1.DrainNodeRequest) (*blixardv1.Node, error) {
	op := &logv1.DrainOp{Name: req.Name, Parallel: req.Parallel, StopLocal: req.StopLocal, LiveOnly: req.LiveOnly}
	return s.changeNode(ctx, req, &logv1.Command{Op: &logv1.Command_Drain{Drain: op}})
}

func (s nodeService) PromoteNode(ctx context.Context, req *blixardv1.PromoteNodeRequest) (*blixardv1.Node, error) {
	return s.changeNode(ctx, req, &logv1.Command{Op: &logv1.Command_SetVoter{SetVoter: &logv1.SetVoterOp{Name: req.Name, Vote: true}}})
}

func (s nodeService) DemoteNode(ctx context.Context, req *blixardv1.DemoteNodeRequest) (*blixardv1.Node, error) {
	return s.changeNode(ctx, req, &logv1.Command{Op: &logv1.Command_SetVoter{SetVoter: &logv1.SetVoterOp{Name: req.Name}}})
}

// PlanNodeDrain returns what a drain would do with the VMs of nodes.
func (s nodeService) PlanNodeDrain(
	ctx context.Context, req *blixardv1.PlanNodeDrainRequest,
) (*blixardv1.PlanNodeDrainResponse, error) {
	if len(req.Names) == 0 {
		return nil, apierr.Invalid("names", "the request names no node", "name at least one")
	}
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	var nodes []*logv1.Node
	for _, name := range req.Names {
		if refusal := vmspec.ValidateName(name); refusal != nil {
			return nil, apierr.From(refusal)
		}
		if refusal := view.MayDrain(&logv1.DrainOp{Name: name, StopLocal: req.StopLocal}); refusal != nil {
			return nil, apierr.From(refusal)
		}
		if n := view.NodeByName(name); !slices.Contains(nodes, n) {
			nodes = append(nodes, n)
		}
	}

	return &blixardv1.PlanNodeDrainResponse{
		Moves:  resource.Each(view.DrainMoves(req.StopLocal, nodes...), resource.DrainMove),
		Copies: resource.Each(rehearse.DrainCopies(view, nodes), resource.PlannedCopy),
	}, nil
}

func (s nodeService) ConfirmNodeOff(ctx context.Context, req *blixardv1.ConfirmNodeOffRequest) (*blixardv1.Node, error) {
	view, err := s.store.State(ctx, backend.Linearizable)
	if err != nil {
		return nil, err
	}

	node := view.NodeByName(req.Name)
	if err := checkSameOutage(node, req.UnreachableSince); err != nil {
		return nil, err
	}

	// The confirmation names the present epoch, so that it covers no later one.
	op := &logv1.ConfirmOffOp{Name: req.Name, Epoch: node.GetHost().GetEpoch()}
	return s.changeNode(ctx, req, &logv1.Command{Op: &logv1.Command_ConfirmOff{ConfirmOff: op}})
}

// checkSameOutage refuses a confirmation that a host is off, if the host has responded since the outage that the
// operator has seen. Both arguments may be nil.
func checkSameOutage(node *logv1.Node, seenSince *timestamppb.Timestamp) error {
	if node.GetHost() == nil || seenSince == nil || seenSince.AsTime().Equal(node.Host.SilentSince.AsTime()) {
		return nil
	}
	return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, "unreachable_since",
		node.Name+" has responded in the meantime", "'blixard node get "+node.Name+"' shows its state")
}

// checkLabelRemoval refuses to remove labels that a host was started with: they would remain.
func (s nodeService) checkLabelRemoval(ctx context.Context, req *blixardv1.UpdateNodeRequest) error {
	view, err := s.store.State(ctx, backend.Stale)
	if err != nil {
		return err
	}

	node := view.NodeByName(req.Name)
	for _, path := range req.UpdateMask {
		key, isLabel := strings.CutPrefix(path, "labels.")
		_, isSet := req.Labels[key]
		if !isLabel || isSet {
			continue
		}

		value, fromFlag := node.GetHost().GetFacts().GetLabels()[key]
		_, isOverridden := node.GetTags().GetLabels()[key]
		if fromFlag && !isOverridden {
			return apierr.Refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, path,
				fmt.Sprintf("the label %s of node %s cannot be removed: the node was started with --label %s=%s", key, req.Name, key, value),
				fmt.Sprintf("restart the node without this label, or change its value: blixard node label %s %s=VALUE", req.Name, advice.Word(key)))
		}
	}
	return nil
}

func (s nodeService) ProfileNode(
	ctx context.Context, req *blixardv1.ProfileNodeRequest, stream *connect.ServerStream[blixardv1.ProfileNodeResponse],
) error {
	_, n, err := backend.Find(ctx, s.store, req.Name, backend.Stale, (*cluster.State).NodeByName, text.NodeNotFound) // also without a quorum
	if err != nil {
		return err
	}
	return s.hosts.Profile(ctx, n, req, func(data []byte) error { return stream.Send(&blixardv1.ProfileNodeResponse{Data: data}) })
}
