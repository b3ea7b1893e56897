package guestconn

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// probeContext returns a context for a probe. The timeout is long, for busy machines, unless the
// probe is expected to time out.
func probeContext(t *testing.T, want string) context.Context {
	limit := waitTimeout
	if want == "deadline exceeded" {
		limit = 200 * time.Millisecond
	}
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	t.Cleanup(cancel)
	return ctx
}

func portOf(t *testing.T, addr net.Addr) uint32 {
	_, p, err := net.SplitHostPort(addr.String())
	if err != nil {
		t.Fatal(err)
	}
	n, _ := strconv.ParseUint(p, 10, 16)
	return uint32(n)
}

func TestTCPAndHTTPProbesDetectFailures(t *testing.T) {
	t.Parallel()
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/moved":
			http.Redirect(w, r, "/gone", http.StatusFound)
		case "/gone":
			w.WriteHeader(http.StatusGone)
		case "/huge":
			w.Header().Set("Padding", strings.Repeat("x", 1<<20))
		case "/slow":
			<-r.Context().Done()
		}
	}))
	defer s.Close()
	port := portOf(t, s.Listener.Addr())
	closed, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	nobody := portOf(t, closed.Addr())
	closed.Close()
	get := func(path string, status uint32) *blixardv1.Health {
		return &blixardv1.Health{Probe: &blixardv1.Health_Http{Http: &blixardv1.HTTPProbe{Host: "127.0.0.1", Port: port, Path: path, Status: status}}}
	}
	open := func(port uint32) *blixardv1.Health {
		return &blixardv1.Health{Probe: &blixardv1.Health_Tcp{Tcp: &blixardv1.TCPProbe{Host: "127.0.0.1", Port: port}}}
	}
	for _, c := range []struct {
		health *blixardv1.Health
		want   string // empty if healthy
	}{
		{open(port), ""},
		{open(nobody), "connection refused"},
		{get("/", 0), ""},
		{get("/huge", 0), "headers exceeded"},
		{get("/moved", 0), ""}, // a redirect succeeds, and is not followed
		{get("/gone", 0), "returned 410 Gone"},
		{get("/gone", 410), ""},
		{get("/", 204), "returned 200 OK"},
		{get("/slow", 0), "deadline exceeded"},
	} {
		err := new(Agents).CheckHealth(probeContext(t, c.want), c.health, "", "", new(net.Dialer).DialContext)
		if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
			t.Errorf("%v: got %v, want %q", c.health, err, c.want)
		}
		if err != nil && CausedByHost(err) {
			t.Errorf("%v: %v is said to be our fault", c.health, err)
		}
	}
	for _, err := range []error{&net.OpError{Err: os.NewSyscallError("socket", syscall.EMFILE)}, fmt.Errorf("dial: %w", syscall.ENETUNREACH), new(Agents).CheckHealth(probeContext(t, ""), &blixardv1.Health{}, "", "", new(net.Dialer).DialContext)} {
		if !CausedByHost(err) {
			t.Errorf("%v is said to be the guest's fault", err)
		}
	}
}

func TestAgentProbeReconnectsAfterTimeout(t *testing.T) {
	t.Parallel()
	at := filepath.Join(t.TempDir(), "agent")
	if err := new(Agents).CheckHealth(probeContext(t, ""), agentProbe, at, "", new(net.Dialer).DialContext); err == nil || !CausedByHost(err) {
		t.Errorf("without a socket: %v", err)
	}
	g := newGuestAgent(t)
	a := new(Agents)
	defer a.Close()
	g.deaf.Store(true)
	if err := a.CheckHealth(probeContext(t, "deadline exceeded"), agentProbe, g.at, "", new(net.Dialer).DialContext); !errors.Is(err, context.DeadlineExceeded) || CausedByHost(err) {
		t.Errorf("without an answer: %v", err)
	}
	g.deaf.Store(false)
	if err := a.CheckHealth(probeContext(t, ""), agentProbe, g.at, "", new(net.Dialer).DialContext); err != nil {
		t.Errorf("over a new connection: %v", err)
	}
}

var agentProbe = &blixardv1.Health{Probe: &blixardv1.Health_Agent{Agent: &blixardv1.AgentProbe{}}}
