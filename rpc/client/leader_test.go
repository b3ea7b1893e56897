package client_test

import (
	"context"
	"net/http"
	"path"
	"slices"
	"sync"
	"testing"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/rpctest"
)

// pair is a follower, and the server that it names as the leader. The token has only the follower's address.
type pair struct {
	token *mtls.Token

	mu       sync.Mutex
	atLeader []string // the methods of the calls
}

// startPair starts both servers. lead may change the leader's answers, which are empty messages.
func startPair(t *testing.T, lead http.HandlerFunc) *pair {
	key := rpctest.NewAuthority(t).NodeCert("n1")
	none := func() []string { return nil }
	follower := must(mtls.Listen("127.0.0.1:0", key, none))
	leader := must(mtls.Listen("127.0.0.1:0", key, none))
	p := &pair{token: mtls.NewToken(rpctest.CA, []string{follower.Addr().String()})}
	server := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set(client.ServersHeader, follower.Addr().String()+","+leader.Addr().String())
		w.Header().Set("Content-Type", "application/proto")
		if r.Host == follower.Addr().String() {
			w.Header().Set(client.LeaderHeader, leader.Addr().String())
			return
		}
		p.mu.Lock()
		p.atLeader = append(p.atLeader, path.Base(r.URL.Path))
		p.mu.Unlock()
		lead(w, r)
	})}
	go server.Serve(follower)
	go server.Serve(leader)
	t.Cleanup(func() { server.Close() })
	return p
}

// repeatUntil repeats a call until the leader has got n calls, and then 20 more times. The result has the leader's calls.
func (p *pair) repeatUntil(t *testing.T, n int, call func(context.Context) error) (atLeader []string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for more := 20; more > 0; time.Sleep(5 * time.Millisecond) {
		if err := call(ctx); err != nil {
			t.Fatalf("after %v at the leader: %v", atLeader, err)
		}
		p.mu.Lock()
		atLeader = slices.Clone(p.atLeader)
		p.mu.Unlock()
		if len(atLeader) >= n {
			more--
		}
	}
	return atLeader
}

func stopVM(c *client.Client) func(context.Context) error {
	return func(ctx context.Context) error {
		_, err := c.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: "web", RequestId: client.NewRequestID(1)})
		return err
	}
}

func TestClientMovesToLeaderWithChangeOfVM(t *testing.T) {
	t.Parallel()
	p := startPair(t, func(http.ResponseWriter, *http.Request) {})
	c := client.DialToken(p.token)
	limited := client.Dial(p.token.Addresses, p.token.TLS())
	defer c.Close()
	defer limited.Close()
	if got := p.repeatUntil(t, 0, stopVM(limited)); len(got) > 0 {
		t.Fatalf("a client without the leader's address has called %v there", got)
	}
	readAndEvict := func(ctx context.Context) error {
		must(c.API.VM.GetVM(ctx, &blixardv1.GetVMRequest{Name: "web", Stale: true}))
		_, err := c.API.Cluster.RemoveNode(ctx, &blixardv1.RemoveNodeRequest{Name: "n2", Evict: true, RequestId: client.NewRequestID(1)})
		return err
	}
	must(0, readAndEvict(t.Context()))
	must(0, stopVM(c)(t.Context()))
	if got := p.repeatUntil(t, 1, readAndEvict); !slices.Equal(got, []string{"GetRevision"}) {
		t.Fatalf("the leader has got %v before the next change of a VM", got)
	}
	moved := len(p.repeatUntil(t, 2, stopVM(c)))
	if got := p.repeatUntil(t, 0, readAndEvict); len(got) != moved+40 {
		t.Errorf("the client has not stayed at the leader: %v", got)
	}
}

func TestClientStaysAtFollowerOfUselessLeader(t *testing.T) {
	t.Parallel()
	for name, x := range map[string]struct {
		lead http.HandlerFunc
		want []string
	}{
		"hangs":     {func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() }, []string{"GetRevision"}},
		"rejects":   {func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) }, []string{"GetRevision"}},
		"follows":   {func(w http.ResponseWriter, _ *http.Request) { w.Header().Set(client.LeaderHeader, "n3:1") }, []string{"GetRevision"}},
		"no quorum": {func(w http.ResponseWriter, _ *http.Request) { w.Header().Del(client.ServersHeader) }, []string{"GetRevision"}},
		"fails changes": {func(w http.ResponseWriter, r *http.Request) {
			if path.Base(r.URL.Path) == "StopVM" {
				w.WriteHeader(http.StatusServiceUnavailable)
			}
		}, []string{"GetRevision", "StopVM"}},
	} {
		t.Run(name, func(t *testing.T) {
			p := startPair(t, x.lead)
			c := client.DialToken(p.token)
			defer c.Close()
			c.ResponseTimeout = time.Hour // a call that waits for the leader fails the test
			if got := p.repeatUntil(t, len(x.want), stopVM(c)); !slices.Equal(got, x.want) {
				t.Errorf("the leader has got %v, want %v", got, x.want)
			}
		})
	}
}

func TestClientFindsLeaderOfRealServers(t *testing.T) {
	t.Parallel()
	leader := &rpctest.Node{}
	follower := &rpctest.Node{}
	rpctest.StartCluster(t, rpctest.NewAuthority(t).NodeCert, leader, follower).CreateVM("web")
	c := rpctest.Dial(t, rpctest.CreateToken(t, leader, blixardv1.TokenKind_TOKEN_KIND_API, "ci", blixardv1.Role_ROLE_OPERATOR).TLS(), follower, leader)
	responder := ""
	c.OnServers(func(list []string) { responder = list[0] })
	for deadline := time.Now().Add(time.Minute); responder != leader.Address; time.Sleep(5 * time.Millisecond) {
		if err := stopVM(c)(t.Context()); err != nil || time.Now().After(deadline) {
			t.Fatalf("at %s: %v", responder, err)
		}
	}
}
