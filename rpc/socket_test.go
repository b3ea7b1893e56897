package rpc

import (
	"context"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/socket"
)

// Calls, streams and the change to another server work over a Unix socket as they do over TCP,
// and need no certificate.
func TestClientOfUnixSocket(t *testing.T) {
	ca := newAuthority(t)
	certificate := ca.nodeCert("n1")
	n := &node{}
	w := startCluster(t, func(string) *mtls.TLS { return certificate }, n)
	w.bootHost(n.id)
	l, err := socket.Listen(socket.Config{Dir: t.TempDir(), Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	go n.server.Serve(l)
	c := client.Dial([]string{client.UnixScheme + filepath.Join(t.TempDir(), "nobody"), client.UnixScheme + l.Addr().String()}, nil)
	t.Cleanup(c.Close)
	ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
	defer cancel()
	if _, err := c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: publicSpec()}); err != nil {
		t.Fatal(err)
	}
	w.mu.Lock()
	if p := w.cmds[len(w.cmds)-1].Principal; !strings.HasPrefix(p, "local/n1/") {
		t.Errorf("the change was made by %q", p)
	}
	w.mu.Unlock()
	stop := errorString("seen")
	err = c.FollowResources(ctx, &blixardv1.WatchRequest{Kinds: []blixardv1.Kind{blixardv1.Kind_KIND_VM}}, func(m *blixardv1.WatchResponse) error {
		if len(m.Vms) == 1 && m.Vms[0].Name == "web" {
			return stop
		}
		return nil
	})
	if err != stop {
		t.Errorf("the watch ended with %v", err)
	}
	_, err = memberClient(c).RenewCertificate(ctx, &logv1.RenewCertificateRequest{})
	if err == nil || !strings.Contains(err.Error(), "only a node") {
		t.Errorf("a local program acts as a node: %v", err)
	}
}

type errorString string

func (e errorString) Error() string { return string(e) }
