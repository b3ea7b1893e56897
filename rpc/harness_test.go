package rpc

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"math"
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/blixard/log/v1/logv1connect"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/hostkey"
	"github.com/blixard/blixard/rpc/mtls"
)

// world is a cluster without raft: one state that its nodes share.
type world struct {
	mu    sync.Mutex
	state *cluster.State
	index uint64
	// down: there is no quorum.
	down bool
	cmds []*logv1.Command
	// passed is added to the logged time, in nanoseconds.
	passed uint64
	// refusals are returned by Do before anything else, one a call.
	refusals []logv1.ErrorCode
}

func newWorld(t testing.TB, servers ...*node) *world {
	w := &world{state: cluster.New()}
	settings := cluster.DefaultSettings()
	for i, n := range servers {
		add := &logv1.AddNodeOp{Name: n.name, Address: n.address, Server: !n.hostOnly, Host: true, Level: cluster.Level, Key: n.key}
		cmd := &logv1.Command{Op: &logv1.Command_AddNode{AddNode: add}}
		if i == 0 {
			cmd.Op = &logv1.Command_Init{Init: &logv1.InitOp{ClusterId: "test", Generation: 1, Settings: settings, Authority: &logv1.Authority{Certificate: testCA.Certificate, PrivateKey: testCA.PrivateKey}, Node: add}}
		}
		resp := w.applyCommand(cmd)
		if resp.GetError() != nil {
			t.Fatal(resp.Error)
		}
		n.world = w
		w.state.Nodes(func(x *logv1.Node) bool {
			if x.Name == n.name {
				n.id = x.Id
			}
			return true
		})
	}
	var voters []uint64
	for _, n := range servers {
		if !n.hostOnly {
			voters = append(voters, n.id)
		}
	}
	w.index++
	w.state.Reconfigure(w.index, 1, voters, nil)
	return w
}

func (w *world) applyCommand(cmd *logv1.Command) *logv1.Response {
	w.index++
	cmd = proto.Clone(cmd).(*logv1.Command)
	cmd.LoggedTime, cmd.WallTime = w.index*1e6+w.passed, time.Now().UnixNano()
	w.cmds = append(w.cmds, cmd)
	return w.state.Apply(w.index, 1, cmd)
}

// bootHost makes a node a host that VMs can be placed on.
func (w *world) bootHost(id uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.applyCommand(&logv1.Command{Op: &logv1.Command_HostBoot{HostBoot: &logv1.HostBootOp{
		NodeId: id, BootId: fmt.Sprint("boot", id),
		Facts: &logv1.HostFacts{
			Capacity:    &logv1.Resources{Vcpus: 4, MemoryMib: 4096, DiskMib: 10000},
			Hypervisors: []*logv1.HypervisorFact{{Hypervisor: logv1.Hypervisor_HYPERVISOR_PROCESS}, {Hypervisor: logv1.Hypervisor_HYPERVISOR_QEMU}},
			HoldsForks:  true, Nix: true,
		}}}})
}

// fenceHost ends the epoch of a host, whose VMs go to others.
func (w *world) fenceHost(id uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, long := range []bool{false, true} {
		w.applyCommand(&logv1.Command{Op: &logv1.Command_Fence{Fence: &logv1.FenceOp{
			NodeId: id, Epoch: w.state.Node(id).Host.Epoch, Term: 1, WaitedNs: math.MaxInt64, Long: long,
		}}})
	}
}

// node is one fake Backend, with its store and its consoles.
type node struct {
	containers *Containers
	*world
	name, address string
	id            uint64
	tls           *mtls.TLS
	key           string
	hostOnly      bool
	outside       bool
	servers       []*logv1.Node

	server *Server
	blobs  *dirBlobs
	logs   *fakeLogs
	guests *fakeGuests
	// Optional fields of Config.
	closures Closures
	arrivals Arrivals
	checkVM  func(context.Context, *logv1.VMSpec) error
	log      *slog.Logger
	opened   func(string) func(error)
}

func (n *node) Do(ctx context.Context, cmd *logv1.Command) (*logv1.Response, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.down {
		return &logv1.Response{Error: &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_NO_QUORUM, Message: "no leader", Advice: "retry"}}, nil
	}
	if err := ctx.Err(); err != nil {
		return nil, err
	}
	if len(n.refusals) > 0 {
		code := n.refusals[0]
		n.refusals = n.refusals[1:]
		n.index++
		return &logv1.Response{Revision: n.index, Error: &logv1.Error{Code: code, Message: "as the test says"}}, nil
	}
	return n.applyCommand(cmd), nil
}

func (n *node) Read(_ context.Context, stale bool) (*cluster.State, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.down && !stale {
		return nil, &apierr.Refusal{Detail: &logv1.Error{Code: logv1.ErrorCode_ERROR_CODE_NO_QUORUM, Message: "no leader"}}
	}
	return n.state.Freeze(), nil
}

func (n *node) One(ctx context.Context, name string, stale bool) (*cluster.One, error) {
	view, err := n.Read(ctx, stale)
	if err != nil {
		return nil, err
	}
	return view.One(name), nil
}

func (n *node) Await(ctx context.Context, after uint64) (*cluster.State, error) {
	for {
		n.mu.Lock()
		view := n.state.Freeze()
		n.mu.Unlock()
		if view.Revision() > after {
			return view, nil
		}
		select {
		case <-ctx.Done():
			return view, ctx.Err()
		case <-time.After(5 * time.Millisecond):
		}
	}
}

func (n *node) Status() core.Status {
	st := core.Status{Servers: n.servers}
	if !n.outside {
		st.Identity = core.Identity{ClusterID: "test", Generation: 1, ID: n.id, Name: n.name, Address: n.address, Server: !n.hostOnly, Host: true, Key: n.key}
		st.Quorum, st.Leader = true, 1
		if n.world != nil && !n.hostOnly {
			n.mu.Lock()
			st.Applied = n.state.Revision()
			n.mu.Unlock()
		}
		if n.world != nil && n.tls != nil {
			n.mu.Lock()
			st.Leading, st.Granted, st.Quorum = n.id == 1 && !n.down, !n.down, !n.down
			st.LeaderTime = cluster.LeaderTime{Term: 1, Logged: n.passed}
			n.mu.Unlock()
		}
	}
	return st
}

func (n *node) Init(context.Context, *logv1.Settings, *logv1.Authority) error {
	n.outside = false
	return nil
}

func (n *node) Restore(_ context.Context, _ *cluster.State, hostsOff bool) (time.Duration, error) {
	if hostsOff {
		return 0, nil
	}
	return time.Hour, nil
}

func (n *node) Outside(context.Context, *cluster.State) []string { return nil }

func (n *node) Rejoin(context.Context, string) error { return nil }

func (n *node) OpenPort(context.Context, string) error { return nil }

func (n *node) Join(context.Context, *mtls.Token, string) error { return errors.New("not here") }

// dirBlobs is the simplest store that keeps the contract.
type dirBlobs struct{ dir string }

func (d dirBlobs) Put(_ context.Context, r io.Reader, digest string, size uint64) error {
	b, err := io.ReadAll(r)
	if err != nil {
		return err
	}
	if digestOf(b) != digest || uint64(len(b)) != size {
		return errors.New("corrupt")
	}
	return os.WriteFile(filepath.Join(d.dir, digest), b, 0o600)
}
func (d dirBlobs) Open(_ context.Context, digest string) (*os.File, error) {
	return os.Open(filepath.Join(d.dir, digest))
}
func (d dirBlobs) Has(digest string) (uint64, bool) {
	st, err := os.Stat(filepath.Join(d.dir, digest))
	if err != nil {
		return 0, false
	}
	return uint64(st.Size()), true
}
func (d dirBlobs) Delete(digest string) error { return os.Remove(filepath.Join(d.dir, digest)) }
func (d dirBlobs) listDigests() ([]string, error) {
	es, err := os.ReadDir(d.dir)
	var out []string
	for _, e := range es {
		out = append(out, e.Name())
	}
	return out, err
}

func digestOf(b []byte) string {
	h := sha256.Sum256(b)
	return hex.EncodeToString(h[:])
}

// fakeLogs has one console for every uid, once it is written to, and a build
// log that is a console of its own.
type fakeLogs struct {
	mu    sync.Mutex
	text  string
	file  int // counts the logs that were removed
	build *fakeLogs
}

func (l *fakeLogs) Logs(ctx context.Context, q LogQuery) (Log, error) {
	if q.Build {
		q.Build = false
		return l.build.Logs(ctx, q)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.text == "" {
		return nil, fs.ErrNotExist
	}
	ctx, cancel := context.WithCancel(ctx)
	r := &fakeLog{logs: l, ctx: ctx, cancel: cancel, follow: q.Follow, file: l.file}
	if q.Tail != 0 {
		r.at = max(0, len(l.text)-int(q.Tail))
	}
	var file, at int
	if n, _ := fmt.Sscanf(q.Position, "%d.%d", &file, &at); n == 2 && file == l.file {
		r.at = at
	}
	return r, nil
}

func (l *fakeLogs) appendText(s string) {
	l.mu.Lock()
	l.text += s
	l.mu.Unlock()
}

// removeLog ends the log, as when its VM leaves the host.
func (l *fakeLogs) removeLog() {
	l.mu.Lock()
	l.text, l.file = "", l.file+1
	l.mu.Unlock()
}

type fakeLog struct {
	logs     *fakeLogs
	ctx      context.Context
	cancel   context.CancelFunc
	follow   bool
	file, at int
}

func (r *fakeLog) Read(b []byte) (int, error) {
	for {
		r.logs.mu.Lock()
		gone, rest := r.logs.file != r.file, r.logs.text
		r.logs.mu.Unlock()
		switch {
		case !gone && r.at < len(rest):
			n := copy(b, rest[r.at:])
			r.at += n
			return n, nil
		case gone || !r.follow:
			return 0, io.EOF
		}
		select {
		case <-r.ctx.Done():
			return 0, r.ctx.Err()
		case <-time.After(5 * time.Millisecond):
		}
	}
}

func (r *fakeLog) Position() string { return fmt.Sprintf("%d.%d", r.file, r.at) }

func (r *fakeLog) Close() error {
	r.cancel()
	return nil
}

// startCluster starts nodes as one cluster.
func startCluster(t testing.TB, tlsOf func(string) *mtls.TLS, nodes ...*node) *world {
	t.Helper()
	listeners := make([]net.Listener, len(nodes))
	for i, n := range nodes {
		if n.name == "" {
			n.name = fmt.Sprintf("n%d", i+1)
		}
		if n.tls, n.key = tlsOf(n.name), n.name; n.tls != nil {
			n.key = n.tls.Key()
		}
		l, err := listen("127.0.0.1:0", n.tls, func() []string {
			if n.hostOnly {
				return ServerAddresses(n.Status())
			}
			return nil
		})
		if err != nil {
			t.Fatal(err)
		}
		listeners[i], n.address = l, l.Addr().String()
	}
	w := newWorld(t, nodes...)
	for _, n := range nodes {
		w.state.Nodes(func(x *logv1.Node) bool {
			if x.Server != logv1.ServerState_SERVER_STATE_UNSPECIFIED {
				n.servers = append(n.servers, x)
			}
			return true
		})
	}
	for i, n := range nodes {
		n.blobs = &dirBlobs{t.TempDir()}
		n.logs = &fakeLogs{build: &fakeLogs{}}
		n.guests = &fakeGuests{node: n.name}
		n.server = NewServer(Config{Backend: n, NixHost: unreachableNix{}, Keyring: hostkey.NewKeyring(t.TempDir()), Blobs: n.blobs, Logs: n.logs, Guests: n.guests, Closures: n.closures, Containers: n.containers, Arrivals: n.arrivals, CheckVM: n.checkVM, TLS: n.tls, Version: "test", Log: n.log, Opened: n.opened})
		if n.tls == nil {
			n.server.http.ConnContext = func(ctx context.Context, _ net.Conn) context.Context {
				n.mu.Lock()
				defer n.mu.Unlock()
				return context.WithValue(ctx, callerKey{}, caller{credential: &logv1.Credential{Key: nodes[0].key}, local: n.outside})
			}
		}
		go n.server.Serve(listeners[i])
		t.Cleanup(func() {
			ctx, cancel := context.WithTimeout(context.Background(), time.Second)
			defer cancel()
			n.server.Shutdown(ctx)
		})
	}
	return w
}

func listen(address string, t *mtls.TLS, relayTo func() []string) (net.Listener, error) {
	if t == nil {
		return net.Listen("tcp", address)
	}
	return mtls.Listen(address, t, relayTo)
}

// noTLS is for tests that are not about access. Each caller has the key of the first node.
func noTLS(string) *mtls.TLS { return nil }

func dialNodes(t testing.TB, tls *mtls.TLS, nodes ...*node) *client.Client {
	var addresses []string
	for _, n := range nodes {
		addresses = append(addresses, n.address)
	}
	c := client.Dial(addresses, tls)
	t.Cleanup(c.Close)
	return c
}

func memberClient(c *client.Client) logv1connect.MemberServiceClient {
	return client.Service(c, logv1connect.NewMemberServiceClient)
}

func processSpec() *logv1.VMSpec {
	return &logv1.VMSpec{Source: &logv1.VMSpec_Process{Process: &logv1.Process{Argv: []string{"/bin/sleep", "1"}}}}
}

// unreachableNix lets tests see the refusals of its paths. The methods panic.
type unreachableNix struct{ NixHost }

// testCA is the CA of all worlds.
var testCA, _ = mtls.NewAuthority("", time.Now())

// authority issues certificates of testCA, for keys that no state has yet.
type authority struct{ t testing.TB }

func newAuthority(t testing.TB) *authority { return &authority{t} }

func (a *authority) issueCert(kind mtls.Kind, name string, at time.Time) *mtls.TLS {
	a.t.Helper()
	t, err := mtls.Open(a.t.TempDir())
	if err != nil {
		a.t.Fatal(err)
	}
	certificates, err := testCA.Issue(mtls.Subject{Kind: kind, Name: name}, t.Certificate().PublicKey, at)
	if err = errors.Join(err, t.Install(certificates)); err != nil {
		a.t.Fatal(err)
	}
	return t
}

func (a *authority) nodeCert(name string) *mtls.TLS {
	return a.issueCert(mtls.Server, name, time.Now())
}
func (a *authority) userCert(name string) *mtls.TLS { return a.issueCert(mtls.User, name, time.Now()) }
