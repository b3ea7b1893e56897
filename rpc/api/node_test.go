package api_test

import (
	"slices"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/timestamppb"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestNodeServiceDrainsAndConfirmsOff(t *testing.T) {
	a := &rpctest.Node{Name: "n1"}
	b := &rpctest.Node{Name: "n2"}
	w := rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	w.BootHost(a.ID)
	w.BootHost(b.ID)
	api := client.Dial([]string{a.Address}, nil).API
	ctx := t.Context()
	spec := rpctest.PublicSpec()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	vm, err := api.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: spec})
	if err != nil {
		t.Fatal(err)
	}
	host := vm.Status.Node
	plan, err := api.Node.PlanNodeDrain(ctx, &blixardv1.PlanNodeDrainRequest{Names: []string{host}})
	if err != nil || len(plan.Moves) != 1 || plan.Moves[0].Vm != "web" || plan.Moves[0].Node != host || plan.Moves[0].Target == host || plan.Moves[0].Target == "" {
		t.Errorf("the plan is %v, %v", plan, err)
	}
	if _, err := api.Node.DrainNode(ctx, &blixardv1.DrainNodeRequest{Name: host}); err != nil {
		t.Error(err)
	}
	n, err := api.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: host})
	if err != nil || len(n.Status.Drain.GetMoves()) != 1 || !slices.Contains(n.Status.Details, "Nix can build NixOS VMs and flakes") {
		t.Errorf("the node is %v, %v", n, err)
	}

	// A confirmation applies only to the outage that the operator has seen.
	_, err = api.Node.ConfirmNodeOff(ctx, &blixardv1.ConfirmNodeOffRequest{Name: "n2"})
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")
	w.FenceHost(b.ID)
	lost, err := api.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: "n2"})
	if err != nil || lost.Status.Phase != blixardv1.NodePhase_NODE_PHASE_LOST {
		t.Fatal(lost, err)
	}
	since := lost.Status.UnreachableSince
	_, err = api.Node.ConfirmNodeOff(ctx, &blixardv1.ConfirmNodeOffRequest{Name: "n2", UnreachableSince: timestamppb.New(since.AsTime().Add(-time.Hour))})
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")
	if _, err = api.Node.ConfirmNodeOff(ctx, &blixardv1.ConfirmNodeOffRequest{Name: "n2", UnreachableSince: since}); err != nil {
		t.Error(err)
	}
}

func TestConfirmNodeOffChecksUID(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n).BootHost(n.ID)
	_, err := rpctest.Dial(t, nil, n).API.Node.ConfirmNodeOff(t.Context(), &blixardv1.ConfirmNodeOffRequest{Name: n.Name, Uid: "99"})
	refusedAs(t, err, connect.CodeAborted, "Conflict")
}
