package client_test

import (
	"context"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// handover is a cluster whose first server answers once, and names only the second one.
type handover struct {
	token  *mtls.Token
	caFile string

	mu    sync.Mutex
	calls string
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func startHandover(t *testing.T) *handover {
	ca := must(mtls.NewAuthority("", time.Now()))
	h := &handover{caFile: filepath.Join(t.TempDir(), "ca.pem")}
	key := must(mtls.Open(t.TempDir()))
	certificate := must(ca.Issue(mtls.Subject{Kind: mtls.Server, Address: "127.0.0.1:1"}, key.Certificate().PublicKey, time.Now()))
	if key.Install(certificate) != nil || os.WriteFile(h.caFile, ca.PEM(), 0o600) != nil {
		t.Fatal("failed to store the certificates")
	}
	second := ""
	for _, name := range []string{"second", "first"} {
		l := must(mtls.Listen("127.0.0.1:0", key, func() []string { return nil }))
		if name == "second" {
			second = l.Addr().String()
		}
		header := second
		h.token = mtls.NewToken(ca, []string{l.Addr().String()})
		server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			h.mu.Lock()
			defer h.mu.Unlock()
			h.calls += name + " "
			w.Header().Set(client.ServersHeader, "unix:///run/other.sock,"+header)
			w.Header().Set("Content-Type", r.Header.Get("Content-Type"))
		})}
		go server.Serve(l)
		t.Cleanup(func() { server.Close() })
	}
	return h
}

func (h *handover) expect(t *testing.T, calls string) {
	t.Helper()
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.calls != calls {
		t.Errorf("the calls went to %q, want %q", h.calls, calls)
	}
	h.calls = ""
}

func TestClientFollowsServers(t *testing.T) {
	h := startHandover(t)
	keeping := client.Dial(h.token.Addresses, h.token.TLS())
	keeping.FollowServers(h.token.Addresses...)
	for c, want := range map[*client.Client]string{
		client.DialToken(h.token): "first second second ", client.Dial(h.token.Addresses, h.token.TLS()): "first first first ", keeping: "first first first ",
	} {
		for range 3 {
			must(c.API.VM.ListVMs(t.Context(), &blixardv1.ListVMsRequest{}))
		}
		c.Close()
		h.expect(t, want)
	}
}

func TestClientLearnsNoServersWithoutTLS(t *testing.T) {
	plain := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set(client.ServersHeader, "127.0.0.1:1")
		w.Header().Set("Content-Type", "application/proto")
	}))
	defer plain.Close()
	c := client.Dial([]string{plain.Listener.Addr().String()}, nil)
	defer c.Close()
	c.OnServers(func(list []string) { t.Errorf("the client has learned %v", list) })
	must(c.API.VM.ListVMs(t.Context(), &blixardv1.ListVMsRequest{}))
}

func TestOtherLanguagesFollowServers(t *testing.T) {
	for directory, command := range map[string][]string{
		"python": {".venv/bin/python", "-c", `
from blixard import Client
from blixard.v1.vm_connect import VMServiceClientSync
from blixard.v1.vm_pb import ListVMsRequest
vms = Client().service(VMServiceClientSync)
for _ in range(3):
    vms.list_v_ms(ListVMsRequest())`},
		"typescript": {"node", "--input-type=module", "-e", `
import { Client } from "blixard";
import { VMService } from "blixard/v1/vm";
const vms = new Client().service(VMService);
for (const _ of "abc") await vms.listVMs({});`},
	} {
		t.Run(directory, func(t *testing.T) {
			skipUnlessBuilt(t, directory)
			t.Parallel()
			h := startHandover(t)
			cmd := exec.CommandContext(t.Context(), command[0], command[1:]...)
			cmd.Dir = directory
			cmd.Env = append(os.Environ(), "BLIXARD_TOKEN="+h.token.String(), "SSL_CERT_FILE="+h.caFile, "NODE_EXTRA_CA_CERTS="+h.caFile, "no_proxy=*")
			if out, err := cmd.CombinedOutput(); err != nil {
				t.Fatalf("%v: %s", err, out)
			}
			h.expect(t, "first second second ")
		})
	}
}

func TestClientWithoutServersFailsAtOnce(t *testing.T) {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()

	_, err := client.Dial(nil, nil).API.Cluster.GetRevision(ctx, &blixardv1.GetRevisionRequest{})
	if err == nil || !strings.Contains(err.Error(), "no server is set") {
		t.Errorf("the error is %v", err)
	}
	if ctx.Err() != nil {
		t.Error("the call was repeated until its deadline")
	}
}
