package api_test

import (
	"testing"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/rpctest"
)

// A pause ends with its session.
func TestSessionResumesVM(t *testing.T) {
	n := &rpctest.Node{Name: "n1"}
	rpctest.StartCluster(t, rpctest.NoTLS, n).BootHost(n.ID)
	api := client.Dial([]string{n.Address}, nil).API
	ctx := t.Context()
	spec := rpctest.PublicSpec()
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
