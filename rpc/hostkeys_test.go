package rpc

import (
	"bytes"
	"fmt"
	"net/url"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

func TestOnlyTheHostOfAVMGetsItsKey(t *testing.T) {
	ca, first, second, host, other := newAuthority(t), &node{}, &node{}, &node{hostOnly: true}, &node{hostOnly: true}
	w := startCluster(t, ca.nodeCert, first, second, host, other)
	w.bootHost(host.id)
	w.mu.Lock()
	uid := w.applyCommand(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{
		Name: "web", Spec: &logv1.VMSpec{Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{}}}}}}).GetVm().GetUid()
	w.mu.Unlock()
	record, err := first.server.ensureHostKey(first.server.asServer(t.Context()), "web", "")
	if err != nil {
		t.Fatal(err)
	}
	want, err := second.server.cfg.Keyring.Decrypt("web", record.Encrypted)
	if err != nil {
		t.Fatalf("the key would be lost with the first server: %v", err)
	}
	if got, err := host.server.FetchHostKey(t.Context(), uid); !bytes.Equal(got, want.PrivateFile()) {
		t.Errorf("the VM's host: %v", err)
	}
	if _, err := other.server.FetchHostKey(t.Context(), uid); err == nil || !strings.Contains(err.Error(), "not the host of the VM") {
		t.Errorf("another host: %v", err)
	}
	for _, c := range []struct {
		tls           *mtls.TLS
		path, refusal string
	}{
		{other.tls, hostKeyPath, "not the host of the VM"}, {other.tls, keyringPath, "only a server"},
		{loginAs(t, first, "ann", blixardv1.Role_ROLE_ADMIN), hostKeyPath, "only a node"}, {ca.nodeCert(host.name), hostKeyPath, "no key or token"},
	} {
		q := url.Values{"uid": {uid}, "node": {fmt.Sprint(host.id)}, "cluster": {"test"}}
		if _, err := NewServer(Config{Backend: other, TLS: c.tls.WithToken(nil)}).askForSecret(t.Context(), first.servers[0], c.path, q, ""); err == nil || !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s: %v, want %q", c.path, err, c.refusal)
		}
	}
	if err := second.server.http.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := first.server.ensureHostKey(first.server.asServer(t.Context()), "db", ""); err == nil || !strings.Contains(err.Error(), "most servers") {
		t.Errorf("a key with one of two servers: %v", err)
	}
}
