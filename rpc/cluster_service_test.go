package rpc

import (
	"bytes"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

func TestClusterService(t *testing.T) {
	n := &node{name: "n1"}
	startCluster(t, noTLS, n).bootHost(n.id)
	api, ctx := client.Dial([]string{n.address}, nil).API, t.Context()
	c, err := api.Cluster.GetCluster(ctx, connect.NewRequest(&blixardv1.GetClusterRequest{}))
	if err != nil || c.Msg.Id != "test" || c.Msg.Status.Node != "n1" || c.Msg.Status.Leader != "n1" || !c.Msg.Status.Quorum || c.Msg.Revision == 0 ||
		len(c.Msg.Status.Nodes) != 1 || !c.Msg.Status.Nodes[0].Status.Voter {
		t.Errorf("the cluster is %v, %v", c, err)
	}
	_, err = api.Cluster.CreateCluster(ctx, connect.NewRequest(&blixardv1.CreateClusterRequest{}))
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")

	// Only the settings in a request change.
	s, err := api.Cluster.UpdateSettings(ctx, connect.NewRequest(&blixardv1.UpdateSettingsRequest{Settings: &blixardv1.Settings{Lease: durationpb.New(30 * time.Second), VcpuOvercommit: 2.5}}))
	if err != nil || s.Msg.Lease.AsDuration() != 30*time.Second || s.Msg.Renew.AsDuration() != 3*time.Second || s.Msg.VcpuOvercommit != 2.5 || s.Msg.ClockDriftPercent != 10 ||
		s.Msg.ReplaceTime.AsDuration() < 30*time.Second || s.Msg.EndTime.AsDuration() < time.Hour {
		t.Errorf("the settings are %v, %v", s, err)
	}
	_, err = api.Cluster.UpdateSettings(ctx, connect.NewRequest(&blixardv1.UpdateSettingsRequest{Settings: &blixardv1.Settings{Renew: durationpb.New(0)}}))
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")

	pins := &blixardv1.Pins{Nixpkgs: "github:NixOS/nixpkgs/nixos-25.11"}
	if _, err = api.Cluster.SetPins(ctx, connect.NewRequest(&blixardv1.SetPinsRequest{Pins: pins})); err != nil {
		t.Error(err)
	}
	if p, err := api.Cluster.GetPins(ctx, connect.NewRequest(&blixardv1.GetPinsRequest{})); err != nil || p.Msg.Nixpkgs != pins.Nixpkgs || p.Msg.Lock != nil {
		t.Errorf("the pins are %v, %v", p, err)
	}
}

// A pause ends with its session.
func TestSessionResumesVM(t *testing.T) {
	n := &node{name: "n1"}
	startCluster(t, noTLS, n).bootHost(n.id)
	api, ctx := client.Dial([]string{n.address}, nil).API, t.Context()
	spec := publicSpec()
	spec.Hypervisor = blixardv1.Hypervisor_HYPERVISOR_PROCESS
	if _, err := api.VM.CreateVM(ctx, connect.NewRequest(&blixardv1.CreateVMRequest{Name: "web", Spec: spec})); err != nil {
		t.Fatal(err)
	}
	s, err := api.Session.CreateSession(ctx, connect.NewRequest(&blixardv1.CreateSessionRequest{}))
	if err != nil || s.Msg.Id == 0 {
		t.Fatal(s, err)
	}
	vm, err := api.VM.PauseVM(ctx, connect.NewRequest(&blixardv1.PauseVMRequest{Name: "web", Session: s.Msg.Id}))
	if err != nil || vm.Msg.DesiredState != blixardv1.DesiredState_DESIRED_STATE_PAUSED || vm.Msg.PauseRevision == 0 {
		t.Fatal(vm, err)
	}
	if _, err := api.Session.RenewSession(ctx, connect.NewRequest(&blixardv1.RenewSessionRequest{Id: s.Msg.Id})); err != nil {
		t.Error(err)
	}
	if _, err := api.Session.DeleteSession(ctx, connect.NewRequest(&blixardv1.DeleteSessionRequest{Id: s.Msg.Id})); err != nil {
		t.Error(err)
	}
	vm, err = api.VM.GetVM(ctx, connect.NewRequest(&blixardv1.GetVMRequest{Name: "web"}))
	if err != nil || vm.Msg.DesiredState != blixardv1.DesiredState_DESIRED_STATE_RUNNING || vm.Msg.PauseRevision != 0 {
		t.Errorf("after the session: %v, %v", vm, err)
	}
	_, err = api.Session.RenewSession(ctx, connect.NewRequest(&blixardv1.RenewSessionRequest{Id: s.Msg.Id}))
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")
}

func TestNodeServiceDrainsAndConfirmsOff(t *testing.T) {
	a, b := &node{name: "n1"}, &node{name: "n2"}
	w := startCluster(t, noTLS, a, b)
	w.bootHost(a.id)
	w.bootHost(b.id)
	api, ctx := client.Dial([]string{a.address}, nil).API, t.Context()
	spec := publicSpec()
	spec.OnHostLoss = blixardv1.OnHostLoss_ON_HOST_LOSS_REPLACE
	vm, err := api.VM.CreateVM(ctx, connect.NewRequest(&blixardv1.CreateVMRequest{Name: "web", Spec: spec}))
	if err != nil {
		t.Fatal(err)
	}
	host := vm.Msg.Status.Node
	plan, err := api.Node.PlanNodeDrain(ctx, connect.NewRequest(&blixardv1.PlanNodeDrainRequest{Names: []string{host}}))
	if err != nil || len(plan.Msg.Moves) != 1 || plan.Msg.Moves[0].Vm != "web" || plan.Msg.Moves[0].Node != host || plan.Msg.Moves[0].Target == host || plan.Msg.Moves[0].Target == "" {
		t.Errorf("the plan is %v, %v", plan, err)
	}
	if _, err := api.Node.DrainNode(ctx, connect.NewRequest(&blixardv1.DrainNodeRequest{Name: host})); err != nil {
		t.Error(err)
	}
	n, err := api.Node.GetNode(ctx, connect.NewRequest(&blixardv1.GetNodeRequest{Name: host}))
	if err != nil || len(n.Msg.Status.Drain.GetMoves()) != 1 || !slices.Contains(n.Msg.Status.Details, "Nix can build NixOS VMs and flakes") {
		t.Errorf("the node is %v, %v", n, err)
	}

	// A confirmation applies only to the outage that the operator has seen.
	_, err = api.Node.ConfirmNodeOff(ctx, connect.NewRequest(&blixardv1.ConfirmNodeOffRequest{Name: "n2"}))
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")
	w.fenceHost(b.id)
	lost, err := api.Node.GetNode(ctx, connect.NewRequest(&blixardv1.GetNodeRequest{Name: "n2"}))
	if err != nil || lost.Msg.Status.Phase != blixardv1.NodePhase_NODE_PHASE_LOST {
		t.Fatal(lost, err)
	}
	since := lost.Msg.Status.UnreachableSince
	_, err = api.Node.ConfirmNodeOff(ctx, connect.NewRequest(&blixardv1.ConfirmNodeOffRequest{Name: "n2", UnreachableSince: timestamppb.New(since.AsTime().Add(-time.Hour))}))
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")
	if _, err = api.Node.ConfirmNodeOff(ctx, connect.NewRequest(&blixardv1.ConfirmNodeOffRequest{Name: "n2", UnreachableSince: since})); err != nil {
		t.Error(err)
	}
}

// An image can be downloaded from a server that does not have it.
func TestDownloadImage(t *testing.T) {
	a, b := &node{name: "n1"}, &node{name: "n2"}
	w := startCluster(t, noTLS, a, b)
	content := []byte(strings.Repeat("kernel", 100_000))
	digest := digestOf(content)
	if err := a.blobs.Put(t.Context(), bytes.NewReader(content), digest, uint64(len(content))); err != nil {
		t.Fatal(err)
	}
	w.mu.Lock()
	w.applyCommand(&logv1.Command{Op: &logv1.Command_Announce{Announce: &logv1.AnnounceOp{Digest: digest, Size: uint64(len(content)), NodeId: a.id}}})
	w.mu.Unlock()
	for _, n := range []*node{a, b} {
		stream, err := client.Dial([]string{n.address}, nil).API.Image.DownloadImage(t.Context(), connect.NewRequest(&blixardv1.DownloadImageRequest{Name: digest, Offset: 5}))
		if err != nil {
			t.Fatal(err)
		}
		var got bytes.Buffer
		for stream.Receive() {
			got.Write(stream.Msg().Data)
		}
		if err := stream.Err(); err != nil || !bytes.Equal(got.Bytes(), content[5:]) {
			t.Errorf("from %s came %d bytes: %v", n.name, got.Len(), err)
		}
	}
}
