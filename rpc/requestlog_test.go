package rpc_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/rpctest"
)

// Each request is logged with its principal, duration and outcome. The request id links the line to
// the client, and the revision to the events.
func TestRequestsAreInTheLog(t *testing.T) {
	log := &rpctest.LogBuffer{}
	var open sync.Map
	n := &rpctest.Node{Log: slog.New(slog.NewJSONHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))}
	n.OnStream = func(procedure string) func(error) {
		open.Store(procedure, "open")
		return func(err error) { open.Store(procedure, connect.CodeOf(err).String()) }
	}
	w := rpctest.StartCluster(t, rpctest.NoTLS, n)
	w.BootHost(n.ID)
	c := rpctest.Dial(t, nil, n)
	ctx := t.Context()
	has := func(m map[string]any, want map[string]any) {
		t.Helper()
		for k, v := range want {
			if m[k] != v {
				t.Errorf("%s is %v, want %v: %v", k, m[k], v, m)
			}
		}
	}

	id := client.NewRequestID(w.State.Revision())
	create := &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec(), RequestId: strings.ToUpper(id)}
	created, err := c.API.VM.CreateVM(ctx, create)
	if err != nil {
		t.Fatal(err)
	}
	l := log.AwaitRequests(t, "CreateVM", 1)
	has(l[0], map[string]any{"level": "INFO", "request_id": id, "principal": "node/n1", "code": "ok", "name": "web"})
	if took, ok := l[0]["took"].(float64); !ok || took <= 0 {
		t.Errorf("it took %v", l[0]["took"])
	}
	view, err := n.Read(ctx, true)
	if err != nil {
		t.Fatal(err)
	}
	placed := 0
	delta, _ := view.Since(0, true)
	for _, e := range delta.Events {
		if e.Vm == "web" && l[0]["revision"] == float64(e.Index) {
			placed++
		}
	}
	if placed == 0 {
		t.Errorf("no event of %v has the revision of %v: %v", created, l[0], delta.Events)
	}

	// A rejected request without an id from the caller.
	_, err = c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()})
	_, given := apierr.Refused(err)
	l = log.AwaitRequests(t, "CreateVM", 2)
	has(l[1], map[string]any{"level": "INFO", "request_id": given, "code": "already_exists"})
	if text, _ := l[1]["error"].(string); given == "" || !strings.Contains(text, "web") {
		t.Errorf("a refusal under %q: %v", given, l[1])
	}
	// A request that is rejected before it is submitted is logged with its truncated id.
	if _, err = c.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: "web", RequestId: strings.Repeat("x", 5000)}); err == nil {
		t.Error("that is no request id")
	}
	l = log.AwaitRequests(t, "StopVM", 1)
	has(l[0], map[string]any{"level": "INFO", "request_id": strings.Repeat("x", 1000) + "...", "code": "invalid_argument"})

	if _, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web"}); err != nil {
		t.Fatal(err)
	}
	has(log.AwaitRequests(t, "GetVM", 1)[0], map[string]any{"level": "DEBUG", "code": "ok", "request_id": nil})
	n.Lock()
	n.Outside = true
	n.Unlock()
	c = rpctest.Dial(t, nil, n) // a new connection counts as a local one
	if _, err := c.API.Cluster.JoinCluster(ctx, &blixardv1.JoinClusterRequest{Token: mtls.NewToken(rpctest.CA, []string{"127.0.0.1:1"}).String()}); connect.CodeOf(err) != connect.CodeInternal {
		t.Fatalf("join: %v", err)
	}
	has(log.AwaitRequests(t, "JoinCluster", 1)[0], map[string]any{"level": "WARN", "code": "internal", "error": "a test node can't join"})

	watching, err := c.API.Watch.Watch(ctx, &blixardv1.WatchRequest{})
	if err == nil {
		watching.Receive()
		err = watching.Err()
	}
	if connect.CodeOf(err) == connect.CodeUnknown {
		t.Errorf("a watch of nothing: %v", err)
	}
	has(log.AwaitRequests(t, "Watch", 1)[0], map[string]any{"level": "DEBUG", "code": connect.CodeOf(err).String()})
	if got, _ := open.Load("/blixard.v1.WatchService/Watch"); got != connect.CodeOf(err).String() {
		t.Errorf("the counter of streams recorded the code %v, but the client got %v", got, err)
	}
}

// A panic in a handler is logged as an error, and a broken handshake is not.
func TestHandlerPanicIsLogged(t *testing.T) {
	log := &rpctest.LogBuffer{}
	n := &rpctest.Node{Log: slog.New(slog.NewTextHandler(log, nil)), CheckVM: func(context.Context, *blixardv1.VMSpec) error { panic("oops") }}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	one, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	_, err := rpctest.Dial(t, nil, n).API.VM.CreateVM(one, &blixardv1.CreateVMRequest{Name: "web", Spec: rpctest.PublicSpec()})
	n.Server.ErrorLog.Print("http: TLS handshake error from 127.0.0.1:1: EOF")
	if got := log.String(); err == nil || !strings.Contains(got, "level=ERROR") || !strings.Contains(got, "oops") || strings.Contains(got, "handshake") {
		t.Errorf("%v: %s", err, got)
	}
}

// A deploy renews its session every few seconds.
func TestSessionRenewalsAreLoggedAtDebugLevel(t *testing.T) {
	log := &rpctest.LogBuffer{}
	n := &rpctest.Node{Log: slog.New(slog.NewJSONHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))}
	rpctest.StartCluster(t, rpctest.NoTLS, n)
	sessions := rpctest.Dial(t, nil, n).API.Session
	session, err := sessions.CreateSession(t.Context(), &blixardv1.CreateSessionRequest{})
	if err != nil {
		t.Fatal(err)
	}

	if _, err := sessions.RenewSession(t.Context(), &blixardv1.RenewSessionRequest{Id: session.Id}); err != nil {
		t.Fatal(err)
	}
	if line := log.AwaitRequests(t, "RenewSession", 1)[0]; line["level"] != "DEBUG" {
		t.Errorf("a renewal is logged as %v", line)
	}
}
