package hostapi_test

import (
	"bytes"
	"strings"
	"testing"

	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	"github.com/blixard/blixard/proto/blixard/host/v1/hostv1connect"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/rpctest"
)

func TestOnlyTheHostOfAVMGetsItsKey(t *testing.T) {
	ca := rpctest.NewAuthority(t)
	first := &rpctest.Node{}
	second := &rpctest.Node{}
	host := &rpctest.Node{HostOnly: true}
	other := &rpctest.Node{HostOnly: true}
	w := rpctest.StartCluster(t, ca.NodeCert, first, second, host, other)
	w.BootHost(host.ID)
	w.Lock()
	uid := w.Apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{
		Name: "web", Spec: &blixardv1.VMSpec{Source: &blixardv1.VMSpec_Nixos{Nixos: &blixardv1.Nixos{}}, Interfaces: []*blixardv1.Interface{{Kind: blixardv1.OnNetwork("none")}}}}}}).GetVm().GetUid()
	w.Unlock()
	record, err := first.Server.Keys.Ensure(gate.AsServer(t.Context(), first.Status().Identity), "web", "")
	if err != nil {
		t.Fatal(err)
	}
	want, err := second.Keyring.Decrypt("web", record.Encrypted)
	if err != nil {
		t.Fatalf("the key would be lost with the first server: %v", err)
	}
	if got, err := host.Server.Keys.Fetch(t.Context(), uid); !bytes.Equal(got, want.PrivateFile()) {
		t.Errorf("the VM's host: %v", err)
	}
	if _, err := other.Server.Keys.Fetch(t.Context(), uid); err == nil || !strings.Contains(err.Error(), "not the host of the VM") {
		t.Errorf("another host: %v", err)
	}
	getKey := func(c hostv1connect.HostServiceClient) error {
		_, err := c.GetHostKey(t.Context(), &hostv1.GetHostKeyRequest{VmUid: uid})
		return err
	}
	merge := func(cluster string) func(hostv1connect.HostServiceClient) error {
		return func(c hostv1connect.HostServiceClient) error {
			_, err := c.MergeKeyrings(t.Context(), &hostv1.MergeKeyringsRequest{ClusterId: cluster})
			return err
		}
	}
	for _, c := range []struct {
		tls     *mtls.TLS
		to      *rpctest.Node
		call    func(hostv1connect.HostServiceClient) error
		refusal string
	}{
		{other.TLS, first, getKey, "not the host of the VM"},
		{second.TLS, first, getKey, "not the host of the VM"},
		{rpctest.LoginAs(t, first, "ann", blixardv1.Role_ROLE_ADMIN), first, getKey, "only a node"},
		{ca.NodeCert(host.Name), first, getKey, "no key or token"},
		{first.TLS, host, getKey, "this node is not a server"},
		{other.TLS, first, merge("test"), "only a server"},
		{second.TLS, first, merge("other"), "not a server of this cluster"},
		{first.TLS, host, merge("test"), "this node is not a server"},
	} {
		service := client.Service(rpctest.Dial(t, rpctest.Trusting(c.tls.WithToken(nil)), c.to), hostv1connect.NewHostServiceClient)
		if err := c.call(service); err == nil || !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%v, want %q", err, c.refusal)
		}
	}
	if err := second.Server.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := first.Server.Keys.Ensure(gate.AsServer(t.Context(), first.Status().Identity), "db", ""); err == nil || !strings.Contains(err.Error(), "most servers") {
		t.Errorf("a key with one of two servers: %v", err)
	}
}
