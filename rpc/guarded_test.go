package rpc_test

import (
	"fmt"
	"strings"
	"testing"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestEditorNeitherEntersNorReadsAGuardedVM(t *testing.T) {
	ctx := t.Context()
	node := &rpctest.Node{}
	w := rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, node)
	admin := rpctest.Dial(t, rpctest.LoginAs(t, node, "ann", blixardv1.Role_ROLE_ADMIN), node).API
	editor := rpctest.Dial(t, rpctest.LoginAs(t, node, "ed", blixardv1.Role_ROLE_EDITOR), node).API

	file := w.AnnounceKernel()
	kernel := &logv1.GuestKernel{Version: "6", Kernel: file, Initrd: file}
	config := &logv1.ContainerConfig{References: []string{"app:latest"}, Command: []string{"/app"}}
	w.Lock()
	w.Apply(&logv1.Command{Op: &logv1.Command_SetKernel{SetKernel: &logv1.SetKernelOp{Kernel: kernel}}})
	w.Apply(&logv1.Command{Op: &logv1.Command_AddContainer{AddContainer: &logv1.AddContainerOp{Digest: file.Digest, Container: config}}})
	w.Unlock()

	wantOpen := func(want bool) {
		check := func(answer any, err error) {
			if err != nil || strings.Contains(fmt.Sprint(answer), "hunter2") != want {
				t.Errorf("%T shows the password: want %t (%v)", answer, want, err)
			}
		}
		check(editor.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "site"}))
		check(editor.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{}))
		check(editor.VM.ListVMGenerations(ctx, &blixardv1.ListVMGenerationsRequest{Name: "site"}))

		_, err := editor.Guest.ListVMProcesses(ctx, &blixardv1.ListVMProcessesRequest{Name: "site"})
		if isDenied := connect.CodeOf(err) == connect.CodePermissionDenied; isDenied == want {
			t.Errorf("the editor may enter: want %t (%v)", want, err)
		}

		// The web console asks in this way which actions it may offer.
		emptyUpdate := &blixardv1.VMChange{Request: &blixardv1.VMChange_Update{Update: &blixardv1.UpdateVMRequest{Name: "site"}}}
		plan, err := editor.VM.PlanVMs(ctx, &blixardv1.PlanVMsRequest{Changes: []*blixardv1.VMChange{emptyUpdate}})
		if err != nil {
			t.Fatal(err)
		}
		if isDenied := plan.Outcomes[0].Refusal.GetReason() == "PermissionDenied"; isDenied == want {
			t.Errorf("the editor may plan a change: want %t (%v)", want, plan)
		}
	}

	image := &blixardv1.ContainerImage{Reference: "app", Env: map[string]string{"PASSWORD": "hunter2"}}
	spec := &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Image{Image: image}}
	vm, err := admin.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "site", Spec: spec})
	if err != nil {
		t.Fatal(err)
	}
	wantOpen(true)

	spec.Interfaces = []*blixardv1.Interface{{Ports: []*blixardv1.PortForward{{HostPort: 443, GuestPort: 443}}}}
	if _, err := admin.VM.UpdateVM(ctx, &blixardv1.UpdateVMRequest{Name: "site", Revision: vm.Revision, Spec: spec}); err != nil {
		t.Fatal(err)
	}
	wantOpen(false)
}
