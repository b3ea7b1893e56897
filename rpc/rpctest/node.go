package rpctest

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/rpc"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/backend"
	"github.com/blixard/blixard/rpc/gate"
	"github.com/blixard/blixard/rpc/hostapi"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/vmm/ctxtime"
)

// Node is one node of a World. Set the fields of the first group, and call StartCluster.
type Node struct {
	// Name defaults to n1, n2 and so on.
	Name string
	// HostOnly means that the node is not a server.
	HostOnly bool
	// Outside means that the node reports to be in no cluster.
	Outside    bool
	Closures   Closures
	Flakes     Flakes
	Disks      hostapi.Disks
	Migrations *EchoMigrations
	Containers *api.Containers
	CheckVM    api.SpecCheck
	OnStream   func(string) func(error)
	Log        *slog.Logger

	*World
	ID         uint64
	Address    string
	TLS        *mtls.TLS
	Key        string
	Servers    []*logv1.Node
	Server     *rpc.Server
	Keyring    *hostkey.Keyring
	Artifacts  Artifacts
	Logs       *Logs
	Guests     *Guests
	Conditions *Conditions
}

// Do, Read, One, Await and Status implement backend.Node.
func (n *Node) Do(ctx context.Context, cmds ...*logv1.Command) (responses []*logv1.Response, err error) {
	if err := n.awaitQuorum(ctx); err != nil {
		return nil, err
	}

	n.Lock()
	defer n.Unlock()
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	for _, cmd := range cmds {
		responses = append(responses, n.respond(cmd))
	}
	return responses, nil
}

// awaitQuorum waits for World.QuorumDelay.
func (n *Node) awaitQuorum(ctx context.Context) error {
	delay := time.Duration(n.QuorumDelay.Load())
	if delay == 0 {
		return nil
	}

	if !ctxtime.Sleep(ctx, delay) {
		return ctx.Err()
	}
	return nil
}

func (n *Node) respond(cmd *logv1.Command) *logv1.Response {
	if n.Down {
		return &logv1.Response{Error: &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_NO_QUORUM, Message: "no leader", Advice: "retry"}}
	}

	var code logv1.ErrorCode
	if len(n.Refusals) > 0 {
		code = n.Refusals[0]
		n.Refusals = n.Refusals[1:]
	}
	if code == 0 {
		return n.Apply(cmd)
	}

	n.index++
	return &logv1.Response{Revision: n.index, Error: &logv1.Error{Code: code, Message: "refused by the test"}}
}

func (n *Node) Read(ctx context.Context, stale bool) (*cluster.State, error) {
	if !stale {
		if err := n.awaitQuorum(ctx); err != nil {
			return nil, err
		}
	}

	n.Lock()
	defer n.Unlock()
	if n.Down && !stale {
		return nil, &apierr.Refusal{Detail: &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_NO_QUORUM, Message: "no leader"}}
	}
	return n.State.ReadOnlyCopy(), nil
}

func (n *Node) Recent() *cluster.State { return nil }

func (n *Node) VMDetails(ctx context.Context, name string, stale bool) (*cluster.VMDetails, error) {
	view, err := n.Read(ctx, stale)
	if err != nil {
		return nil, err
	}
	return view.VMDetails(name), nil
}

func (n *Node) Await(ctx context.Context, after uint64) (*cluster.State, error) {
	for {
		n.Lock()
		view := n.State.ReadOnlyCopy()
		n.Unlock()
		if view.Revision() > after {
			return view, nil
		}
		if !ctxtime.Sleep(ctx, 5*time.Millisecond) {
			return view, ctx.Err()
		}
	}
}

func (n *Node) Status() core.Status {
	status := core.Status{Servers: n.Servers}
	if n.Outside {
		return status
	}

	status.Identity = core.Identity{
		ClusterID:  "test",
		Generation: 1,
		ID:         n.ID,
		Name:       n.Name,
		Address:    n.Address,
		Server:     !n.HostOnly,
		Host:       true,
		Key:        n.Key,
	}
	status.Quorum = true
	status.Leader = leaderID
	if n.World == nil { // StartCluster has not created it yet
		return status
	}

	if !n.HostOnly {
		n.Lock()
		status.Applied = n.State.Revision()
		n.Unlock()
	}

	// The leader and its leases matter for tickets, which need keys.
	if n.TLS != nil {
		n.Lock()
		status.Leading = n.ID == leaderID && !n.Down
		status.Granted = !n.Down
		status.Quorum = !n.Down
		status.LeaderTime = access.LeaderTime{Term: term, Logged: n.Passed}
		n.Unlock()
	}
	return status
}

// Init and the following methods implement api.Membership.
func (n *Node) Init(context.Context, core.BootstrapConfig) error {
	n.Outside = false
	return nil
}

func (n *Node) Restore(context.Context, *cluster.State, string) error { return nil }

// CheckTrial accepts each trial.
func (n *Node) CheckTrial() error { return nil }

// BeginTrial does nothing.
func (n *Node) BeginTrial(context.Context, *cluster.State, time.Time) error { return nil }

func (n *Node) TakeProof([]byte, string) bool { return false }

func (n *Node) UnrestoredNodes(context.Context, *cluster.State) []string { return nil }

func (n *Node) Rejoin(context.Context, string, string) error { return nil }

func (n *Node) OpenPort(context.Context, string) error { return nil }

func (n *Node) ReachedHosts() []uint64 { return nil }

func (n *Node) Join(context.Context, api.Joining) error {
	return errors.New("a test node can't join")
}

// StartCluster starts nodes as one cluster. tlsOf returns the key of a node, and may be NoTLS.
func StartCluster(t testing.TB, tlsOf func(name string) *mtls.TLS, nodes ...*Node) *World {
	t.Helper()

	// The state records the addresses, so the nodes listen before it exists, and serve afterwards.
	listeners := make([]net.Listener, len(nodes))
	for i, n := range nodes {
		n.Name = cmp.Or(n.Name, fmt.Sprintf("n%d", i+1))
		n.TLS = tlsOf(n.Name)
		n.Key = n.Name
		if n.TLS != nil {
			n.Key = n.TLS.Key()
		}

		listener, err := n.listen()
		if err != nil {
			t.Fatal(err)
		}
		n.Address = listener.Addr().String()
		listeners[i] = listener
	}

	world := newWorld(t, nodes...)
	for _, n := range nodes {
		n.Servers = slices.AppendSeq(n.Servers, world.State.Servers)
	}

	for i, n := range nodes {
		n.newServer(t, nodes[0].Key)
		n.serve(t, listeners[i])
	}
	return world
}

// serve runs the server of a node until the test ends.
func (n *Node) serve(t testing.TB, listener net.Listener) {
	server := n.Server
	go func() { _ = server.Serve(listener) }() // always returns an error, also after Shutdown
	t.Cleanup(func() {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = n.Server.Shutdown(ctx) // after the timeout, Shutdown ends the calls that a test has left open
	})
}

func (n *Node) listen() (net.Listener, error) {
	if n.TLS == nil {
		return net.Listen("tcp", "127.0.0.1:0")
	}
	return mtls.Listen("127.0.0.1:0", n.TLS, func() []string {
		if n.HostOnly {
			return backend.ServerAddresses(n.Status())
		}
		return nil
	})
}

// newServer creates the server and its fakes. Without TLS, each caller has callerKey.
func (n *Node) newServer(t testing.TB, callerKey string) {
	n.Artifacts = Artifacts{t.TempDir()}
	n.Logs = &Logs{Build: &Logs{}}
	n.Conditions = &Conditions{}
	n.Guests = &Guests{node: n.Name}
	n.Keyring = hostkey.NewKeyring(t.TempDir())

	n.Server = rpc.NewServer(rpc.Config{
		Node:       n,
		Membership: n,
		Host: hostapi.Host{
			Artifacts:  n.Artifacts,
			Logs:       n.Logs,
			Disks:      n.Disks,
			Nix:        nix{n.Closures, n.Flakes},
			Migrations: n.Migrations,
			Space:      n.Artifacts,
			Conditions: n.Conditions,
			Blocks:     noBlocks{},
		},
		Guests:     n.Guests,
		Containers: n.Containers,
		CheckVM:    n.CheckVM,
		Keyring:    n.Keyring,
		TLS:        n.TLS,
		Peers:      http.NotFoundHandler(),
		Metrics:    http.NotFoundHandler(),
		OnStream:   n.OnStream,
		Version:    "test",
		Log:        n.Log,
	})

	if n.TLS == nil {
		n.Server.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
			n.Lock()
			defer n.Unlock()
			return gate.WithCaller(ctx, gate.Caller{Credential: &logv1.Credential{Key: callerKey}, Local: n.Outside})
		}
	}
}

// StartReplicator copies artifacts to a node until the test ends.
func StartReplicator(t testing.TB, n *Node, configure ...func(*hostapi.Replicator)) {
	r := &hostapi.Replicator{Client: n.Server.Hosts, List: n.Artifacts.List, Log: slog.Default()}
	for _, f := range configure {
		f(r)
	}

	var running sync.WaitGroup
	running.Go(func() { r.Run(t.Context()) })
	t.Cleanup(running.Wait)
}
