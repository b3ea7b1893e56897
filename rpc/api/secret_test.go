package api_test

import (
	"bufio"
	"bytes"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/rpctest"
	"github.com/blixard/blixard/vmm/guest/guestconn"
)

func TestOnlyTheHostOfAVMGetsItsSecrets(t *testing.T) {
	ca := rpctest.NewAuthority(t)
	first := &rpctest.Node{}
	second := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	other := &rpctest.Node{HostOnly: true}
	w := rpctest.StartCluster(t, ca.NodeCert, first, second, host, other)
	ctx := t.Context()
	w.BootHost(host.ID)
	admin := rpctest.Dial(t, rpctest.LoginAs(t, first, "ann", blixardv1.Role_ROLE_ADMIN), first).API
	editor := rpctest.Dial(t, rpctest.LoginAs(t, first, "ed", blixardv1.Role_ROLE_EDITOR), second).API
	put := func(as client.API, id, name, value string, replace bool) (*blixardv1.Secret, error) {
		return as.Secret.CreateSecret(ctx, &blixardv1.CreateSecretRequest{RequestId: id, Name: name, Replace: replace, Spec: &blixardv1.SecretSpec{Value: []byte(value)}})
	}
	want := func(words string) func(proto.Message, error) {
		return func(_ proto.Message, err error) {
			t.Helper()
			if !strings.Contains(fmt.Sprint(err), words) || (err == nil) != (words == "") {
				t.Fatalf("%v, want %q", err, words)
			}
		}
	}
	create := &blixardv1.CreateVMRequest{Name: "web", Spec: &blixardv1.VMSpec{
		Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}, Hypervisor: blixardv1.Hypervisor_HYPERVISOR_QEMU, Secrets: []*blixardv1.SecretMount{{Secret: "key"}},
		Interfaces: []*blixardv1.Interface{{Kind: &blixardv1.Interface_Network{Network: "none"}}},
	}}
	want("secret create key")(admin.VM.CreateVM(ctx, create))
	want("is empty")(put(editor, "", "key", "", false))
	want("500 KiB")(put(editor, "", "key", strings.Repeat("x", 500<<10+1), false))
	want("")(put(editor, "", "large", strings.Repeat("x", 500<<10), false))
	id := client.NewRequestID(1)
	want("")(put(editor, id, "key", "hunter2", false))
	want("")(put(editor, id, "key", "hunter2", false))
	want("request id")(put(editor, id, "key", "hunter3", false))
	want("already exists")(put(editor, "", "key", "hunter3", false))
	vm, err := admin.VM.CreateVM(ctx, create)
	want("")(vm, err)

	want("reach-host")(put(editor, "", "key", "hunter3", true)) // the VM reaches its host
	replaced, err := put(admin, "", "key", "hunter4", true)
	if again, _ := put(admin, "", "key", "hunter4", true); err != nil || !proto.Equal(again, replaced) || fmt.Sprint(again.Status.Vms) != "[web]" {
		t.Errorf("the same value has changed %v to %v (%v)", replaced, again, err)
	}
	if value, err := host.Server.Keys.FetchSecret(ctx, vm.Uid, "key"); string(value) != "hunter4" {
		t.Errorf("the VM's host gets %q: %v", value, err)
	}
	wantDenied := func(n *rpctest.Node, name string) {
		t.Helper()
		if _, err := n.Server.Keys.FetchSecret(ctx, vm.Uid, name); !errors.Is(err, guestconn.ErrSecretDenied) {
			t.Errorf("%s requests %s: %v", n.Name, name, err)
		}
	}
	wantDenied(host, "large")
	wantDenied(other, "key")
	wantDenied(second, "key")
	want("is used by web")(editor.Secret.DeleteSecret(ctx, &blixardv1.DeleteSecretRequest{Name: "key"}))
	want("")(admin.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: "web"}))
	wantDenied(host, "key")
	want("is used by web")(editor.Secret.DeleteSecret(ctx, &blixardv1.DeleteSecretRequest{Name: "key"}))

	w.Lock()
	stored := logv1.Encode(w.State.Encode())
	for _, cmd := range w.Commands {
		stored = append(stored, logv1.Encode(cmd)...)
	}
	w.Unlock()
	if bytes.Contains(stored, []byte("hunter")) {
		t.Error("the state or the log has a value")
	}
	want("")(admin.VM.DeleteVM(ctx, &blixardv1.DeleteVMRequest{Name: "web"}))
	want("1-1")(editor.Secret.DeleteSecret(ctx, &blixardv1.DeleteSecretRequest{Name: "key", Uid: "1-1"}))
	want("")(editor.Secret.DeleteSecret(ctx, &blixardv1.DeleteSecretRequest{Name: "key"}))
	want("no secret")(editor.Secret.GetSecret(ctx, &blixardv1.GetSecretRequest{Name: "key"}))
}

func TestEachAnswerHidesTheVariablesOfAProcess(t *testing.T) {
	n := &rpctest.Node{}
	ctx := t.Context()
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, n).BootHost(n.ID)
	admin := rpctest.Dial(t, rpctest.LoginAs(t, n, "ann", blixardv1.Role_ROLE_ADMIN), n).API
	spec := rpctest.PublicSpec()
	spec.GetProcess().Env = map[string]string{"DB_PASSWORD": "hunter2"}
	if _, err := admin.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "db", Spec: spec}); err != nil {
		t.Fatal(err)
	}
	for i, role := range []blixardv1.Role{blixardv1.Role_ROLE_VIEWER, blixardv1.Role_ROLE_OPERATOR, blixardv1.Role_ROLE_EDITOR, blixardv1.Role_ROLE_ADMIN} {
		c := rpctest.Dial(t, rpctest.LoginAs(t, n, fmt.Sprint("user", i), role), n)
		check := func(answer any, err error) {
			t.Helper()
			text := fmt.Sprint(answer)
			if err != nil || !strings.Contains(text, "DB_PASSWORD") || strings.Contains(text, "hunter2") != (role == blixardv1.Role_ROLE_ADMIN) {
				t.Errorf("%v reads %s (%v)", role, text, err)
			}
		}
		check(c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "db"}))
		check(c.API.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{}))
		check(c.API.VM.ListVMGenerations(ctx, &blixardv1.ListVMGenerationsRequest{Name: "db"}))
		if role != blixardv1.Role_ROLE_VIEWER {
			check(c.API.VM.StartVM(ctx, &blixardv1.StartVMRequest{Name: "db"}))
		}
		stream, err := c.API.Watch.Watch(ctx, rpctest.WatchAll())
		if err != nil || !stream.Receive() {
			t.Fatal(err, stream.Err())
		}
		check(stream.Msg(), stream.Close())
		request, _ := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+n.Address+gate.WatchPath+"?kind=vm", nil)
		lines, err := c.RoundTrip(request)
		if err != nil {
			t.Fatal(err)
		}
		check(bufio.NewReader(lines.Body).ReadString('\n'))
		lines.Body.Close()
	}
}
