package rpc

import (
	"bytes"
	"context"
	"encoding/json"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"connectrpc.com/connect"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
)

// syncBuffer is a log that can be read while it is written.
type syncBuffer struct {
	mu sync.Mutex
	b  bytes.Buffer
}

func (l *syncBuffer) Write(b []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(b)
}

// awaitRequests returns the n log lines of a procedure. A line may be written after the client has
// its response.
func (l *syncBuffer) awaitRequests(t *testing.T, procedure string, n int) (all []map[string]any) {
	t.Helper()
	for end := time.Now().Add(10 * time.Second); len(all) < n && time.Now().Before(end); time.Sleep(time.Millisecond) {
		all = nil
		l.mu.Lock()
		text := l.b.String()
		l.mu.Unlock()
		for line := range strings.Lines(text) {
			m := map[string]any{}
			if err := json.Unmarshal([]byte(line), &m); err != nil {
				t.Fatalf("%s: %v", line, err)
			}
			if m["msg"] == "request" && m["procedure"] == procedure {
				all = append(all, m)
			}
		}
	}
	if len(all) != n {
		t.Fatalf("%s is in the log %d times, want %d: %v", procedure, len(all), n, all)
	}
	return all
}

// awaitLine waits for a line with all of these parts.
func (l *syncBuffer) awaitLine(t *testing.T, parts ...string) {
	t.Helper()
	text := ""
	for end := time.Now().Add(30 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		l.mu.Lock()
		text = l.b.String()
		l.mu.Unlock()
		for line := range strings.Lines(text) {
			if !slices.ContainsFunc(parts, func(p string) bool { return !strings.Contains(line, p) }) {
				return
			}
		}
	}
	t.Errorf("no line has %q:\n%s", parts, text)
}

// Each request is logged with its principal, duration and outcome. The request id links the line to
// the client, and the revision to the events.
func TestRequestsAreInTheLog(t *testing.T) {
	log := &syncBuffer{}
	var open sync.Map
	n := &node{log: slog.New(slog.NewJSONHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug}))}
	n.opened = func(procedure string) func(error) {
		open.Store(procedure, "open")
		return func(err error) { open.Store(procedure, connect.CodeOf(err).String()) }
	}
	w := startCluster(t, noTLS, n)
	w.bootHost(n.id)
	c, ctx := dialNodes(t, nil, n), t.Context()
	has := func(m map[string]any, want map[string]any) {
		t.Helper()
		for k, v := range want {
			if m[k] != v {
				t.Errorf("%s is %v, want %v: %v", k, m[k], v, m)
			}
		}
	}

	id := client.NewRequestID(w.index)
	create := &blixardv1.CreateVMRequest{Name: "web", Spec: publicSpec(), RequestId: strings.ToUpper(id)}
	created, err := c.API.VM.CreateVM(ctx, create)
	if err != nil {
		t.Fatal(err)
	}
	l := log.awaitRequests(t, "CreateVM", 1)
	has(l[0], map[string]any{"level": "INFO", "request_id": id, "principal": "node/n1", "code": "ok", "name": "web"})
	if took, ok := l[0]["took"].(float64); !ok || took <= 0 {
		t.Errorf("it took %v", l[0]["took"])
	}
	view, err := n.Read(ctx, true)
	if err != nil {
		t.Fatal(err)
	}
	placed := 0
	news, _ := view.Since(0, true)
	for _, e := range news.Events {
		if e.Vm == "web" && l[0]["revision"] == float64(e.Index) {
			placed++
		}
	}
	if placed == 0 {
		t.Errorf("no event of %v has the revision of %v: %v", created, l[0], news.Events)
	}

	// A rejected request without an id from the caller.
	_, err = c.API.VM.CreateVM(ctx, &blixardv1.CreateVMRequest{Name: "web", Spec: publicSpec()})
	_, given := apierr.Refused(err)
	l = log.awaitRequests(t, "CreateVM", 2)
	has(l[1], map[string]any{"level": "INFO", "request_id": given, "code": "already_exists"})
	if text, _ := l[1]["error"].(string); given == "" || !strings.Contains(text, "web") {
		t.Errorf("a refusal under %q: %v", given, l[1])
	}
	// A request that is rejected before it is submitted is logged with its truncated id.
	if _, err = c.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: "web", RequestId: strings.Repeat("x", 5000)}); err == nil {
		t.Error("that is no request id")
	}
	l = log.awaitRequests(t, "StopVM", 1)
	has(l[0], map[string]any{"level": "INFO", "request_id": strings.Repeat("x", 1000) + "...", "code": "invalid_argument"})

	if _, err := c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web"}); err != nil {
		t.Fatal(err)
	}
	has(log.awaitRequests(t, "GetVM", 1)[0], map[string]any{"level": "DEBUG", "code": "ok", "request_id": nil})
	n.mu.Lock()
	n.outside = true
	n.mu.Unlock()
	c = dialNodes(t, nil, n) // a new connection counts as a local one
	if _, err := c.API.Cluster.JoinCluster(ctx, &blixardv1.JoinClusterRequest{Token: mtls.NewToken(testCA, []string{"127.0.0.1:1"}).String()}); connect.CodeOf(err) != connect.CodeInternal {
		t.Fatalf("join: %v", err)
	}
	has(log.awaitRequests(t, "JoinCluster", 1)[0], map[string]any{"level": "WARN", "code": "internal", "error": "not here"})

	watching, err := c.API.Watch.Watch(ctx, &blixardv1.WatchRequest{})
	if err == nil {
		watching.Receive()
		err = watching.Err()
	}
	if connect.CodeOf(err) == connect.CodeUnknown {
		t.Errorf("a watch of nothing: %v", err)
	}
	has(log.awaitRequests(t, "Watch", 1)[0], map[string]any{"level": "DEBUG", "code": connect.CodeOf(err).String()})
	if got, _ := open.Load("/blixard.v1.WatchService/Watch"); got != connect.CodeOf(err).String() {
		t.Errorf("whoever counts streams has heard %v of the end of it, and the client %v", got, err)
	}
}

// A panic in a handler is logged as an error, and a broken handshake is not.
func TestHandlerPanicIsLogged(t *testing.T) {
	log := &syncBuffer{}
	n := &node{log: slog.New(slog.NewTextHandler(log, nil)), checkVM: func(context.Context, *logv1.VMSpec) error { panic("oops") }}
	startCluster(t, noTLS, n)
	one, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	_, err := dialNodes(t, nil, n).API.VM.CreateVM(one, &blixardv1.CreateVMRequest{Name: "web", Spec: publicSpec()})
	n.server.http.ErrorLog.Print("http: TLS handshake error from 127.0.0.1:1: EOF")
	log.mu.Lock()
	defer log.mu.Unlock()
	if got := log.b.String(); err == nil || !strings.Contains(got, "level=ERROR") || !strings.Contains(got, "oops") || strings.Contains(got, "handshake") {
		t.Errorf("%v: %s", err, got)
	}
}
