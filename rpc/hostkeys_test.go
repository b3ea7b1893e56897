package rpc

import (
	"bytes"
	"fmt"
	"net"
	"net/url"
	"strings"
	"testing"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc/mtls"
)

func TestOnlyTheHostOfAVMGetsItsKey(t *testing.T) {
	ca, first, second, host, other := newAuthority(t), &node{}, &node{}, &node{hostOnly: true}, &node{hostOnly: true}
	w := serve(t, ca.node, first, second, host, other)
	w.boot(host.id)
	w.mu.Lock()
	uid := w.apply(&logv1.Command{Op: &logv1.Command_CreateVm{CreateVm: &logv1.CreateVMOp{
		Name: "web", Spec: &logv1.VMSpec{Source: &logv1.VMSpec_Nixos{Nixos: &logv1.Nixos{}}}}}}).GetVm().GetUid()
	w.mu.Unlock()
	record, err := first.server.ensureHostKey(t.Context(), "web", "")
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
	user := ca.user("alice")
	ca.ip = net.IPv4(127, 0, 0, 2)
	for refusal, certificate := range map[string]*mtls.TLS{"is for nodes": user, "the caller is not": ca.node("another machine")} {
		for _, path := range []string{hostKeyPath, keyringPath} {
			q := url.Values{"uid": {uid}, "node": {fmt.Sprint(host.id)}, "cluster": {"test"}}
			if _, err := NewServer(Config{Backend: other, TLS: certificate}).askForSecret(t.Context(), first.servers[0], path, q, ""); err == nil || !strings.Contains(err.Error(), refusal) {
				t.Errorf("%s: %v, want %q", path, err, refusal)
			}
		}
	}
	if err := second.server.http.Close(); err != nil {
		t.Fatal(err)
	}
	if _, err := first.server.ensureHostKey(t.Context(), "db", ""); err == nil || !strings.Contains(err.Error(), "most servers") {
		t.Errorf("a key with one of two servers: %v", err)
	}
}
