package e2e

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/blixard/blixard/cmd/blixard/local"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/api"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/resource"
)

// Cluster is some nodes on this machine, and a client.
type Cluster struct {
	t       testing.TB
	nodes   []*Node
	dir     string
	network *testNetwork // nil: all on loopback
	tls     *mtls.TLS
	env     []string // added to the environment of commands
	wrapper []string // a command that execs command lines

	programs string // the directory of blixard; empty: bin
	// commandLimit ends a command that has ignored its timeout (default: bootTimeout).
	commandLimit time.Duration
	// hasPlantedBug is set if the daemons are expected to log a bug.
	hasPlantedBug bool
}

// options configure a test cluster.
type options struct {
	settings *logv1.Settings      // by default, the cautious lease, which outlasts the restart of a daemon on a busy machine
	flags    func(i int) []string // flags for node i, counted from 1
	network  *testNetwork
	change   func(i int, n *Node) // called before the node starts
}

// shortLease is for tests that wait for the end of a lease. A daemon that restarts on a busy machine misses it.
func shortLease(o *options) {
	o.settings = &logv1.Settings{LeaseMs: uint32(shortLeaseTime.Milliseconds()), RenewMs: 600}
}

// restartLease sets a lease that a restarted daemon can renew in time, even on a busy machine.
// Waiting for two leases shows whether it did.
func restartLease(o *options) {
	o.settings = &logv1.Settings{LeaseMs: uint32(restartLeaseTime.Milliseconds()), RenewMs: 1000}
}

const (
	shortLeaseTime   = 6 * time.Second
	restartLeaseTime = 8 * time.Second
)

// newCluster returns a cluster without nodes.
func newCluster(t testing.TB) *Cluster {
	c := &Cluster{t: t, dir: t.TempDir()}
	t.Cleanup(c.tearDown)
	return c
}

// startCluster starts a cluster of n nodes, and waits until all can run VMs.
func startCluster(t testing.TB, n int, change ...func(*options)) *Cluster {
	t.Helper()
	c := newCluster(t)
	c.start(n, change...)
	return c
}

func (c *Cluster) start(n int, change ...func(*options)) {
	t := c.t
	t.Helper()
	o := options{settings: &logv1.Settings{LeaseMs: 15_000, RenewMs: 1000}, flags: func(int) []string { return nil }}
	for _, f := range change {
		f(&o)
	}
	c.network = o.network
	for i := 1; i <= n; i++ {
		n := c.Add(o.flags(i)...)
		if o.change != nil {
			o.change(i, n)
		}
		n.Start()
	}
	c.nodes[0].Await()
	if err := c.Node(1).Init(testContext(t), resource.Settings(o.settings)); err != nil {
		t.Fatal(err)
	}
	c.Authorize()
	for _, node := range c.nodes[1:] {
		node.Join(c.Node(1))
	}
	c.AwaitReady()
}

// Fill starts a VM on each node, so that another one of 3000 MiB has to wait.
func (c *Cluster) Fill() {
	c.t.Helper()
	for _, n := range c.nodes {
		c.Must("vm", "create", "full-"+n.Name, "--memory", "3000", "--process", "--", "/bin/sleep", "1000")
	}
}

// Add returns a new node that has not started or joined yet.
func (c *Cluster) Add(flags ...string) *Node {
	c.t.Helper()
	node, err := local.NewNode(c.dir, fmt.Sprintf("n%d", len(c.nodes)+1))
	if err != nil {
		c.t.Fatal(err)
	}
	n := &Node{Node: *node, t: c.t, cluster: c}
	n.Program = filepath.Join(bin, "blixard")
	n.Env = []string{"BLIXARD_ALLOW=process,nix"}
	n.Flags = append([]string{"--vcpus", "8", "--memory", "4096", "--disk", "8192"}, flags...)
	c.nodes = append(c.nodes, n)
	if c.network != nil {
		n.Address = c.network.addressOf(len(c.nodes)) + ":7946"
		n.Wrapper = c.network.addNamespace(len(c.nodes))
	}
	return n
}

func (c *Cluster) tearDown() {
	for _, n := range c.nodes {
		n.Kill()
		if c.t.Failed() {
			c.t.Log(n.dumpHypervisors())
		}
		n.Lose()
	}
	c.checkNeverTwo()
	for _, n := range c.nodes {
		if bugs := n.LoggedBugs(); len(bugs) > 0 && !c.hasPlantedBug {
			c.t.Errorf("%s has logged a bug: %s", n.Name, bugs[0])
		}
		if c.t.Failed() {
			c.t.Logf("--- the end of %s's log\n%s", n.Name, n.LogTail(6000))
		}
		if err := n.Release(); err != nil {
			c.t.Error(err)
		}
	}
}

// Node returns the i-th node, counted from 1.
func (c *Cluster) Node(i int) *Node { return c.nodes[i-1] }

// Named returns the node with the given name.
func (c *Cluster) Named(name string) *Node {
	c.t.Helper()
	for _, n := range c.nodes {
		if n.Name == name {
			return n
		}
	}
	c.t.Fatalf("there is no node %q", name)
	return nil
}

func (c *Cluster) serverList() string {
	var a []string
	for _, n := range c.nodes {
		if n.Alive() {
			a = append(a, n.server())
		}
	}
	return strings.Join(a, ",")
}

// Client returns a client for the nodes that are running. The client is closed at the end of the
// test.
func (c *Cluster) Client() *client.Client {
	r := c.dial()
	c.t.Cleanup(r.Close)
	return r
}

// dial returns a client that the caller closes: polls would keep thousands open.
func (c *Cluster) dial() *client.Client {
	return client.Dial(strings.Split(c.serverList(), ","), c.tls)
}

// VM returns the record of a VM and the name of its node, or nil if the VM does not exist.
func (c *Cluster) VM(name string) (*logv1.VM, string) {
	c.t.Helper()
	var vm *logv1.VM
	node := ""
	c.Eventually(30*time.Second, "an answer about "+name, func() error {
		client := c.dial()
		defer client.Close()
		state, err := stateOf(testContext(c.t), client)
		if err != nil {
			return err
		}
		one := state.VMDetails(name)
		if vm = one.VM; vm != nil {
			vm = api.ExpandMarkers(vm).(*logv1.VM)
		}
		node = one.Node.GetName()
		return nil
	})
	return vm, node
}

// stateOf reads the state of a cluster from a backup, because the API shows only part of it.
func stateOf(ctx context.Context, c *client.Client) (*cluster.State, error) {
	stream, err := c.API.Cluster.BackupCluster(ctx, &blixardv1.BackupClusterRequest{})
	if err != nil {
		return nil, err
	}
	defer stream.Close()
	var file bytes.Buffer
	for stream.Receive() {
		file.Write(stream.Msg().GetData())
	}
	if err := stream.Err(); err != nil {
		return nil, err
	}
	_, state, err := cluster.ReadBackup(&file)
	return state, err
}

func recordPhase(v *logv1.VM) string { return v.GetStatus().GetPhase().String() }

// HostOf returns the node that a VM is placed on.
func (c *Cluster) HostOf(vm string) *Node {
	c.t.Helper()
	v, node := c.VM(vm)
	if v == nil || node == "" {
		c.t.Fatalf("VM %s is on no node: %v", vm, v)
	}
	return c.Named(node)
}

// Await waits until a VM satisfies a predicate, with the time limit of Eventually.
func (c *Cluster) Await(name string, d time.Duration, what string, is func(v *logv1.VM, node string) bool) {
	c.t.Helper()
	c.Eventually(d, name+" "+what, func() error {
		v, node := c.VM(name)
		if !is(v, node) {
			return fmt.Errorf("it is %s on %q: %s", recordPhase(v), node, v.GetStatus().GetMessage())
		}
		return nil
	})
}

// Leader waits for a leader and returns it.
func (c *Cluster) Leader() *Node {
	c.t.Helper()
	var leader *Node
	c.Eventually(20*time.Second, "a leader", func() error {
		for _, n := range c.nodes {
			if !n.Alive() {
				continue
			}
			s, err := n.Status()
			if err != nil {
				return err
			}
			if s.GetStatus().GetLeader() != "" && s.GetStatus().GetLeader() == s.GetStatus().GetNode() {
				leader = n
				return nil
			}
		}
		return errors.New("there is no leader")
	})
	return leader
}

// AwaitReady waits until every node that runs is a voter, and a host with a lease.
func (c *Cluster) AwaitReady() {
	c.t.Helper()
	var alive []*local.Node
	for _, n := range c.nodes {
		if n.Alive() {
			alive = append(alive, &n.Node)
		}
	}
	client := c.dial()
	defer client.Close()
	c.Eventually(time.Minute, "all nodes are ready", func() error {
		members, err := local.AwaitReady(testContext(c.t), client, alive, true)
		if err == nil && len(members) != len(c.nodes) {
			return fmt.Errorf("%d members, want %d", len(members), len(c.nodes))
		}
		return err
	})
}

// Eventually calls try until it succeeds, and fails the test after d, or later on a busy machine.
func (c *Cluster) Eventually(d time.Duration, what string, try func() error) {
	c.t.Helper()
	d = max(d, c.commandLimit)
	eventually(c.t, d, what, try)
}

// Authorize gives the test an admin's token. The clients use the ports from then on, and Unix sockets before.
func (c *Cluster) Authorize() {
	c.t.Helper()
	r, err := c.Node(1).Local().API.Access.CreateToken(testContext(c.t), &blixardv1.CreateTokenRequest{
		Kind: blixardv1.TokenKind_TOKEN_KIND_API, Name: "test", Role: blixardv1.Role_ROLE_ADMIN})
	if err != nil {
		c.t.Fatal(err)
	}
	token, err := mtls.ParseToken(r.Secret)
	if err != nil {
		c.t.Fatal(err)
	}
	c.tls = token.TLS()
}

func (c *Cluster) indexOf(n *Node) int { return slices.Index(c.nodes, n) + 1 }

// requireFreezers ends the test if a host would kill its VMs at the end of a lease.
func (c *Cluster) requireFreezers() {
	c.t.Helper()
	for node := range orPanic(stateOf(testContext(c.t), c.Client())).Nodes {
		if facts := node.Host.GetFacts(); !facts.GetFreezes() {
			c.t.Fatalf("%s can't suspend VMs: %s", node.Name, facts.GetFreezesWhy())
		}
	}
}
