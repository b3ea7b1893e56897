package api_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestPlanVMsPlacesChangesTogether(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	host := w.State.Node(n.ID)
	req := &blixardv1.PlanVMsRequest{}
	for _, name := range []string{"a", "b", "a", "b d"} {
		spec := rpctest.PublicSpec()
		spec.MemoryBytes = (host.Host.Facts.Capacity.MemoryMib/2 + 1) << 20
		req.Changes = append(req.Changes, &blixardv1.VMChange{Request: &blixardv1.VMChange_Create{Create: &blixardv1.CreateVMRequest{Name: name, Spec: spec}}})
	}
	before := w.State.Hash()
	for range 2 {
		resp, err := vmClient(n).PlanVMs(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		if o := resp.Outcomes; o[0].Node != host.Name || !strings.Contains(o[1].NoHostReason, "memory") ||
			o[2].Refusal.GetReason() != "AlreadyExists" || o[3].Refusal.GetReason() != "Invalid" {
			t.Errorf("the outcomes: %v", o)
		}
	}
	if w.State.Hash() != before || w.State.VM("a") != nil {
		t.Error("the plan has changed the state")
	}
}

func TestExplainVMHasKeysOfObstacles(t *testing.T) {
	n := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	for _, name := range []string{"placed", "pending"} {
		spec := rpctest.PublicSpec()
		spec.MemoryBytes = (w.State.Node(n.ID).Host.Facts.Capacity.MemoryMib/2 + 1) << 20
		if _, err := vmClient(n).CreateVM(t.Context(), &blixardv1.CreateVMRequest{Name: name, Spec: spec}); err != nil {
			t.Fatal(err)
		}
	}

	explanation, err := vmClient(n).ExplainVM(t.Context(), &blixardv1.ExplainVMRequest{Name: "pending"})
	if err != nil {
		t.Fatal(err)
	}
	got := explanation.Verdicts[0].ObstacleKeys
	if want := []string{text.HostMemory.Name}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
