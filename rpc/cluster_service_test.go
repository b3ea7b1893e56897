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
	c, err := api.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if err != nil || c.Id != "test" || c.Status.Node != "n1" || c.Status.Leader != "n1" || !c.Status.Quorum || c.Revision == 0 ||
		len(c.Status.Nodes) != 1 || !c.Status.Nodes[0].Status.Voter {
		t.Errorf("the cluster is %v, %v", c, err)
	}
	_, err = api.Cluster.CreateCluster(ctx, &blixardv1.CreateClusterRequest{})
	refusedAs(t, err, connect.CodeFailedPrecondition, "FailedPrecondition")

	// Only the settings in a request change.
	s, err := api.Cluster.UpdateSettings(ctx, &blixardv1.UpdateSettingsRequest{Settings: &blixardv1.Settings{Lease: durationpb.New(30 * time.Second), VcpuOvercommit: 2.5}})
	if err != nil || s.Lease.AsDuration() != 30*time.Second || s.Renew.AsDuration() != 3*time.Second || s.VcpuOvercommit != 2.5 || s.ClockDriftPercent != 10 ||
		s.ReplaceTime.AsDuration() < 30*time.Second || s.EndTime.AsDuration() < time.Hour {
		t.Errorf("the settings are %v, %v", s, err)
	}
	_, err = api.Cluster.UpdateSettings(ctx, &blixardv1.UpdateSettingsRequest{Settings: &blixardv1.Settings{Renew: durationpb.New(0)}})
	refusedAs(t, err, connect.CodeInvalidArgument, "Invalid")

	pins := &blixardv1.Pins{Nixpkgs: "github:NixOS/nixpkgs/nixos-25.11"}
	if _, err = api.Cluster.SetPins(ctx, &blixardv1.SetPinsRequest{Pins: pins}); err != nil {
		t.Error(err)
	}
	if p, err := api.Cluster.GetPins(ctx, &blixardv1.GetPinsRequest{}); err != nil || p.Nixpkgs != pins.Nixpkgs || p.Lock != nil {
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
	if _, err := api.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: spec}); err != nil {
		t.Fatal(err)
	}
	s, err := api.Session.CreateSession(ctx, &blixardv1.CreateSessionRequest{})
	if err != nil || s.Id == 0 {
		t.Fatal(s, err)
	}
	vm, err := api.VM.PauseVM(ctx, &blixardv1.PauseVMRequest{Name: "web", Session: s.Id})
	if err != nil || vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_PAUSED || vm.PauseRevision == 0 {
		t.Fatal(vm, err)
	}
	if _, err := api.Session.RenewSession(ctx, &blixardv1.RenewSessionRequest{Id: s.Id}); err != nil {
		t.Error(err)
	}
	if _, err := api.Session.DeleteSession(ctx, &blixardv1.DeleteSessionRequest{Id: s.Id}); err != nil {
		t.Error(err)
	}
	vm, err = api.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web"})
	if err != nil || vm.DesiredState != blixardv1.DesiredState_DESIRED_STATE_RUNNING || vm.PauseRevision != 0 {
		t.Errorf("after the session: %v, %v", vm, err)
	}
	_, err = api.Session.RenewSession(ctx, &blixardv1.RenewSessionRequest{Id: s.Id})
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
	w.fenceHost(b.id)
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
		stream, err := client.Dial([]string{n.address}, nil).API.Image.DownloadImage(t.Context(), &blixardv1.DownloadImageRequest{Name: digest, Offset: 5})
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
