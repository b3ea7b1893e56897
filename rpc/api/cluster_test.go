package api_test

import (
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestClusterService(t *testing.T) {
	n := &rpctest.Node{Name: "n1"}
	rpctest.StartCluster(t, rpctest.NoTLS, n).BootHost(n.ID)
	api := client.Dial([]string{n.Address}, nil).API
	ctx := t.Context()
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
		s.FailoverDelay.AsDuration() < 30*time.Second || s.LongLeaseDelay.AsDuration() < time.Hour {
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

func TestStatusNamesNoLeaderWithoutQuorum(t *testing.T) {
	node := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, node)
	admin := rpctest.Dial(t, rpctest.LoginAs(t, node, "ann", blixardv1.Role_ROLE_ADMIN), node)
	w.Lock()
	w.Down = true // the node keeps its last leader, as a host does
	w.Unlock()

	c, err := admin.API.Cluster.GetCluster(t.Context(), &blixardv1.GetClusterRequest{})
	if err != nil || c.Status.Quorum || c.Status.Leader != "" {
		t.Errorf("the cluster is %v, %v", c, err)
	}
}

func TestNodesAndMembers(t *testing.T) {
	a := &rpctest.Node{}
	b := &rpctest.Node{HostOnly: true}
	rpctest.StartCluster(t, rpctest.NoTLS, a, b)
	c := rpctest.Dial(t, nil, a)
	ctx := t.Context()
	list, err := c.API.Node.ListNodes(ctx, &blixardv1.ListNodesRequest{})
	if err != nil || len(list.Nodes) != 2 {
		t.Fatalf("list: %v, %v", list, err)
	}
	cordon, err := c.API.Node.CordonNode(ctx, &blixardv1.CordonNodeRequest{Name: "n2"})
	if err != nil || !cordon.Spec.Cordoned {
		t.Fatalf("cordon: %v, %v", cordon, err)
	}
	uncordon, err := c.API.Node.UncordonNode(ctx, &blixardv1.UncordonNodeRequest{Name: "n2"})
	if err != nil || uncordon.Spec.Cordoned {
		t.Fatalf("uncordon: %v, %v", uncordon, err)
	}
	if _, err := c.API.Node.GetNode(ctx, &blixardv1.GetNodeRequest{Name: "nope"}); connect.CodeOf(err) != connect.CodeNotFound {
		t.Errorf("a node that is not there: %v", err)
	}
	for _, address := range []string{"", "x", "x:0", ":7420", "x:99999", "x:y"} {
		if _, err := rpctest.MemberClient(c).AddMember(ctx, &logv1.AddMemberRequest{Name: "n4", Address: address, Host: true}); connect.CodeOf(err) != connect.CodeInvalidArgument {
			t.Errorf("address %q: %v", address, err)
		}
	}
	if _, err := c.API.Cluster.RemoveNode(ctx, &blixardv1.RemoveNodeRequest{Name: "n2"}); err != nil {
		t.Error(err)
	}
	st, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{Hash: true})
	if err != nil || st.Status.StateHash == "" || st.Status.Message == "" || st.Revision == 0 {
		t.Errorf("status: %v, %v", st, err)
	}
	brief, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{Brief: true})
	if err != nil || brief.Status.StateHash != "" || len(brief.Status.Nodes) != 1 || brief.Id != st.Id {
		t.Errorf("brief status: %v, %v", brief, err)
	}
	if _, err := c.API.Cluster.CreateCluster(ctx, &blixardv1.CreateClusterRequest{}); connect.CodeOf(err) != connect.CodeFailedPrecondition {
		t.Errorf("init of a member: %v", err)
	}
}

func TestNodeWithoutClusterAdvisesInit(t *testing.T) {
	n := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	n.Lock()
	n.Outside = true
	n.Unlock()
	c := rpctest.Dial(t, nil, n)
	ctx := t.Context()
	_, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "a"})
	if d, _ := apierr.Refused(err); connect.CodeOf(err) != connect.CodeFailedPrecondition || !strings.Contains(d.GetAdvice(), "cluster init") {
		t.Errorf("get: %v", err)
	}
	st, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if err != nil || st.Id != "" || !strings.Contains(st.Status.Message, "cluster init") {
		t.Errorf("status: %v, %v", st, err)
	}
	if _, err := c.API.Cluster.CreateCluster(ctx, &blixardv1.CreateClusterRequest{Settings: &blixardv1.Settings{Lease: durationpb.New(time.Millisecond)}}); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("init with nonsense: %v", err)
	}
	if _, err := c.API.Cluster.JoinCluster(ctx, &blixardv1.JoinClusterRequest{Token: "nonsense"}); connect.CodeOf(err) != connect.CodeInvalidArgument {
		t.Errorf("join nowhere: %v", err)
	}
	if _, err := c.API.Cluster.CreateCluster(ctx, &blixardv1.CreateClusterRequest{}); err != nil {
		t.Errorf("init: %v", err)
	}
}
