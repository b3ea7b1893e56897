package e2e

import (
	"bytes"
	"context"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/mtls"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/driver/fakevmm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shims"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// bin is the directory of the programs that TestMain builds.
var bin string

func TestMain(m *testing.M) {
	if file := os.Getenv(witnessEnv); file != "" {
		runWitness(file)
	}
	if fakevmm.Called() {
		fakevmm.Main()
	}
	if socket := os.Getenv(socatEnv); socket != "" {
		runSocat(socket)
	}
	// These tests mostly wait for leases and boots, so they need more parallelism than a small machine
	// has cores.
	flag.Parse()
	if f := flag.Lookup("test.parallel"); f.Value.String() == f.DefValue {
		f.Value.Set("5")
	}
	if os.Getenv("BLIXARD_KVM") == "" { // probing KVM would take seconds per daemon
		os.Setenv("BLIXARD_KVM", "no")
	}
	os.Exit(func() int {
		dir, err := os.MkdirTemp("", "blixard-e2e-")
		if err != nil {
			panic(err)
		}
		defer os.RemoveAll(dir)
		build := exec.Command("go", "build", "-o", dir+"/",
			"github.com/blixard/blixard/cmd/blixard", "github.com/blixard/blixard/cmd/blixard-shim")
		agent := exec.Command("go", "build", "-trimpath", "-buildvcs=false", "-ldflags=-s -w -buildid=", "-o", dir+"/", "github.com/blixard/blixard/cmd/blixard-guest")
		agent.Env = append(os.Environ(), "CGO_ENABLED=0") // an initrd has no C library
		for _, build := range []*exec.Cmd{build, agent} {
			if out, err := build.CombinedOutput(); err != nil {
				fmt.Fprintf(os.Stderr, "build the programs: %v\n%s", err, out)
				return 1
			}
		}
		bin = dir
		os.Setenv("BLIXARD_CONTEXT_DIR", filepath.Join(dir, "contexts"))
		os.Unsetenv("BLIXARD_CONTEXT")
		os.Unsetenv("BLIXARD_TOKEN")
		return m.Run()
	}())
}

// Cluster is some nodes on this machine, and a client.
type Cluster struct {
	t       testing.TB
	nodes   []*Node
	dir     string
	network *network // nil: all on loopback
	tls     *mtls.TLS
	env     []string // added to the environment of commands
	ns      string   // the network namespace of command lines
}

// Node is one serve process.
type Node struct {
	t       testing.TB
	Name    string
	Addr    string
	Data    string
	RunAt   string
	log     string
	flags   []string
	env     []string // added to the test's environment
	ns      string   // network namespace; empty for the test's own
	wrapper []string // a command that execs the daemon
	of      *Cluster
	cmd     *exec.Cmd
	ended   chan struct{}
}

// options configure a test cluster.
type options struct {
	settings *logv1.Settings
	flags    func(i int) []string // flags for node i, counted from 1
	network  *network
	change   func(i int, n *Node) // called before the node starts
}

// shortLease returns settings with which a lost host is noticed within seconds. The kill time keeps
// its default, because tests don't make kills faster.
func shortLease() *logv1.Settings {
	return &logv1.Settings{LeaseMs: 3000, RenewMs: 600}
}

// longLease is for tests that are not about leases. A restarted or stopped daemon returns before the
// lease expires, even on a busy machine.
func longLease(o *options) { o.settings = &logv1.Settings{LeaseMs: 15_000, RenewMs: 1000} }

// restartLease sets a lease that a restarted daemon can renew in time, even on a busy machine.
// Waiting for two leases shows whether it did.
func restartLease(o *options) {
	o.settings = &logv1.Settings{LeaseMs: uint32(restartLeaseTime.Milliseconds()), RenewMs: 1000}
}

const restartLeaseTime = 8 * time.Second

// startCluster starts a cluster of n nodes, and waits until all can run VMs.
func startCluster(t testing.TB, n int, change ...func(*options)) *Cluster {
	t.Helper()
	o := options{settings: shortLease(), flags: func(int) []string { return nil }}
	for _, f := range change {
		f(&o)
	}
	c := &Cluster{t: t, dir: t.TempDir(), network: o.network}
	t.Cleanup(c.tearDown)
	for i := 1; i <= n; i++ {
		n := c.Add(o.flags(i)...)
		if o.change != nil {
			o.change(i, n)
		}
		n.Start()
	}
	c.nodes[0].Await()
	if _, err := c.Node(1).Local().API.Cluster.CreateCluster(testContext(t), &blixardv1.CreateClusterRequest{Settings: resource.Settings(o.settings)}); err != nil {
		t.Fatalf("init: %v", err)
	}
	c.Authorize()
	for _, node := range c.nodes[1:] {
		node.Join(c.Node(1))
	}
	c.AwaitReady()
	return c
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
	addr, err := freeAddress()
	if err != nil {
		c.t.Fatal(err)
	}
	run, err := os.MkdirTemp(runBase(), "bx-")
	if err != nil {
		c.t.Fatal(err)
	}
	name := fmt.Sprintf("n%d", len(c.nodes)+1)
	n := &Node{t: c.t, of: c, Name: name, Addr: addr, Data: filepath.Join(c.dir, name), RunAt: run,
		log: filepath.Join(c.dir, name+".log"), flags: append([]string{"--vcpus", "8", "--memory", "4096", "--disk", "8192"}, flags...)}
	c.nodes = append(c.nodes, n)
	if c.network != nil {
		c.network.addNode(len(c.nodes), n)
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
		if c.t.Failed() {
			c.t.Logf("--- the end of %s's log\n%s", n.Name, readTail(n.log, 6000))
		}
		os.RemoveAll(n.RunAt)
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

// result is the exit code and the output of a command.
type result struct {
	code     int
	out, err string
}

func (r result) String() string { return fmt.Sprintf("exit %d\n%s%s", r.code, r.out, r.err) }

// Command returns a blixard command for the cluster, without starting it.
func (c *Cluster) Command(ctx context.Context, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, filepath.Join(bin, "blixard"), args...)
	if c.ns != "" {
		cmd = exec.CommandContext(ctx, "nsenter", append([]string{"--net=/var/run/netns/" + c.ns, "--"}, cmd.Args...)...)
	}
	cmd.Env = append(os.Environ(), "BLIXARD_SERVER="+c.serverList(), "BLIXARD_TIMEOUT=60s", "BLIXARD_TOKEN="+c.tls.Bearer())
	cmd.Env = append(cmd.Env, c.env...)
	return cmd
}

// Run runs a command line against the cluster.
func (c *Cluster) Run(args ...string) result { return c.RunInput("", args...) }

// RunInput is like Run, with a standard input.
func (c *Cluster) RunInput(input string, args ...string) result {
	c.t.Helper()
	limited, cancel := context.WithTimeout(context.Background(), bootTimeout) // a command has its own --timeout
	defer cancel()
	return runAndCapture(c.t, c.Command(limited, args...), input)
}

func runAndCapture(t testing.TB, cmd *exec.Cmd, input string) result {
	t.Helper()
	var out, errs bytes.Buffer
	cmd.Stdin, cmd.Stdout, cmd.Stderr = strings.NewReader(input), &out, &errs
	err := cmd.Run()
	var exit *exec.ExitError
	if err != nil && !errors.As(err, &exit) {
		t.Fatalf("%v: %v", cmd.Args, err)
	}
	checkAdvice(t, cmd.Args[1:], errs.String())
	if i := slices.Index(cmd.Args, "-o"); i > 0 && cmd.Args[i+1] == "json" && out.Len() > 0 {
		checkOutput(t, cmd.Args[1:], out.String())
	}
	return result{cmd.ProcessState.ExitCode(), out.String(), errs.String()}
}

// Must runs a command line that has to succeed, and returns what it printed.
func (c *Cluster) Must(args ...string) string {
	c.t.Helper()
	r := c.Run(args...)
	if r.code != 0 {
		c.t.Fatalf("blixard %s: %v", strings.Join(args, " "), r)
	}
	return r.out
}

// Fails runs a command line that must exit with code, and print all of words to standard error.
func (c *Cluster) Fails(code int, words []string, args ...string) result {
	c.t.Helper()
	r := c.Run(args...)
	if r.code != code {
		c.t.Errorf("blixard %s: want exit %d, got %v", strings.Join(args, " "), code, r)
	}
	for _, w := range words {
		if !strings.Contains(r.err, w) {
			c.t.Errorf("blixard %s: %q is not in what it says:\n%s", strings.Join(args, " "), w, r.err)
		}
	}
	return r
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
		one := state.One(name)
		if vm = one.VM; vm != nil {
			vm = rpc.WithSentences(vm).(*logv1.VM)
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

func recordPhase(v *logv1.VM) string { return camelCase(v.GetStatus().GetPhase().String(), "PHASE_") }

// HostOf returns the node that a VM is placed on.
func (c *Cluster) HostOf(vm string) *Node {
	c.t.Helper()
	v, node := c.VM(vm)
	if v == nil || node == "" {
		c.t.Fatalf("VM %s is on no node: %v", vm, v)
	}
	return c.Named(node)
}

// Await waits at most d until a VM satisfies a predicate.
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
		return errors.New("nobody leads")
	})
	return leader
}

// AwaitReady waits until every node that runs is a voter, and a host with a lease.
func (c *Cluster) AwaitReady() {
	c.t.Helper()
	c.Eventually(60*time.Second, "all nodes ready", func() error {
		client := c.dial()
		defer client.Close()
		r, err := client.API.Node.ListNodes(testContext(c.t), &blixardv1.ListNodesRequest{})
		if err != nil {
			return err
		}
		for _, n := range r.GetNodes() {
			if c.Named(n.GetName()).Alive() && (strings.TrimSuffix(nodeStatus(n), ",Cordoned") != "Ready" ||
				n.GetStatus().GetServer() && !n.GetStatus().GetVoter()) {
				return fmt.Errorf("%s is %s, server: %s", n.GetName(), nodeStatus(n), serverText(n))
			}
		}
		if len(r.GetNodes()) != len(c.nodes) {
			return fmt.Errorf("%d nodes of %d", len(r.GetNodes()), len(c.nodes))
		}
		return nil
	})
}

// Eventually calls try until it succeeds, and fails the test after d.
func (c *Cluster) Eventually(d time.Duration, what string, try func() error) {
	c.t.Helper()
	eventually(c.t, d, what, try)
}

func eventually(t testing.TB, d time.Duration, what string, try func() error) {
	t.Helper()
	end := time.Now().Add(d)
	for {
		err := try()
		if err == nil {
			return
		}
		if time.Now().After(end) {
			t.Fatalf("%s: not within %s: %v", what, d, err)
		}
		time.Sleep(30 * time.Millisecond)
	}
}

// Start starts the daemon, for the first time or again.
func (n *Node) Start() *Node {
	n.t.Helper()
	n.cmd = n.serveCommand()
	log, err := os.OpenFile(n.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		n.t.Fatal(err)
	}
	defer log.Close()
	n.cmd.Stdout, n.cmd.Stderr = log, log
	if err := n.cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	cmd, ended := n.cmd, make(chan struct{})
	n.ended = ended
	go func() { cmd.Wait(); close(ended) }()
	return n
}

// serveCommand returns the command that runs the daemon.
func (n *Node) serveCommand(flags ...string) *exec.Cmd {
	args := append([]string{"serve", "--name", n.Name, "--data-dir", n.Data, "--run-dir", n.RunAt, "--listen", n.Addr}, n.flags...)
	cmd := exec.Command(filepath.Join(bin, "blixard"), append(args, flags...)...)
	if n.ns != "" { // nsenter execs the daemon, so the pid is the same
		cmd = exec.Command("nsenter", append([]string{"--net=/var/run/netns/" + n.ns, "--"}, cmd.Args...)...)
	}
	if n.wrapper != nil {
		cmd = exec.Command(n.wrapper[0], append(n.wrapper[1:], cmd.Args...)...)
	}
	cmd.Env = append(append(os.Environ(), "BLIXARD_ALLOW=process,nix"), n.env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	return cmd
}

// Await waits until the daemon answers.
func (n *Node) Await() *Node {
	n.t.Helper()
	eventually(n.t, 30*time.Second, n.Name+" answers", func() error {
		if !n.Alive() {
			n.t.Fatalf("%s ended: %s\n%s", n.Name, n.cmd.ProcessState, readTail(n.log, 3000))
		}
		_, err := n.Status()
		return err
	})
	return n
}

// Join adds the node to the cluster of another node.
func (n *Node) Join(other *Node) {
	n.t.Helper()
	n.Await()
	invitation, err := other.Client().API.Access.CreateToken(testContext(n.t), &blixardv1.CreateTokenRequest{
		Kind: blixardv1.TokenKind_TOKEN_KIND_NODE, NodeRole: blixardv1.NodeRole_NODE_ROLE_SERVER})
	if err != nil {
		n.t.Fatalf("invite %s: %v", n.Name, err)
	}
	if _, err := n.Local().API.Cluster.JoinCluster(testContext(n.t), &blixardv1.JoinClusterRequest{Token: invitation.Secret}); err != nil {
		n.t.Fatalf("join %s: %v", n.Name, err)
	}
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

// Socket returns the address of the node's Unix socket.
func (n *Node) Socket() string { return client.UnixScheme + filepath.Join(n.RunAt, socket.Name) }

func (n *Node) server() string {
	if n.of.tls == nil {
		return n.Socket()
	}
	return n.Addr
}

// Local returns a client of the node's Unix socket.
func (n *Node) Local() *client.Client {
	c := client.Dial([]string{n.Socket()}, nil)
	n.t.Cleanup(c.Close)
	return c
}

// HTTP returns a client that sends requests for https://blixard/ to this node, as an admin.
func (n *Node) HTTP() *http.Client { return &http.Client{Transport: n.Client()} }

// Client returns a client for this node only.
func (n *Node) Client() *client.Client {
	c := client.Dial([]string{n.server()}, n.of.tls)
	n.t.Cleanup(c.Close)
	return c
}

// Status returns the node's own view of the cluster.
func (n *Node) Status() (*blixardv1.Cluster, error) {
	short, cancel := context.WithTimeout(context.Background(), 3*time.Second)
	defer cancel()
	client := client.Dial([]string{n.Socket()}, nil)
	defer client.Close()
	r, err := client.API.Cluster.GetCluster(short, &blixardv1.GetClusterRequest{})
	if err != nil {
		return nil, err
	}
	return r, nil
}

// Identity returns the string from which a host derives the names of its cgroups and links.
func (n *Node) Identity() string {
	n.t.Helper()
	s, err := n.Status()
	if err != nil {
		n.t.Fatal(err)
	}
	for _, m := range s.GetStatus().GetNodes() {
		if m.GetName() == n.Name {
			return s.GetId() + " " + m.GetUid()
		}
	}
	n.t.Fatalf("%s is not a member: %v", n.Name, s)
	return ""
}

// Alive reports whether the daemon's process exists.
func (n *Node) Alive() bool {
	if n.ended == nil {
		return false
	}
	select {
	case <-n.ended:
		return false
	default:
		return true
	}
}

// Kill sends SIGKILL to the daemon. The shims and VMs keep running.
func (n *Node) Kill() {
	if n.Alive() {
		n.cmd.Process.Kill()
		<-n.ended
	}
}

// Stop sends SIGTERM to the daemon, and waits for a clean exit. The shims and VMs keep running.
func (n *Node) Stop() {
	n.t.Helper()
	if !n.Alive() {
		return
	}
	n.cmd.Process.Signal(syscall.SIGTERM)
	select {
	case <-n.ended:
	case <-time.After(20 * time.Second):
		n.Kill()
		n.t.Fatalf("%s did not stop within 20 s of SIGTERM", n.Name)
	}
	if code := n.cmd.ProcessState.ExitCode(); code != 0 {
		n.t.Fatalf("%s stopped with exit code %d\n%s", n.Name, code, readTail(n.log, 3000))
	}
}

// Signal sends a signal to the daemon alone.
func (n *Node) Signal(s syscall.Signal) { n.cmd.Process.Signal(s) }

// Lose kills the whole node as a loss of power would: daemon, shims and VMs.
func (n *Node) Lose() {
	n.Kill()
	for _, dir := range n.vmDirs() {
		if err := shims.Sweep(dir); err != nil {
			n.t.Errorf("kill what runs in %s: %v", dir, err)
		}
	}
}

func (n *Node) vmDirs() []string {
	dirs, _ := filepath.Glob(filepath.Join(n.RunAt, "*", "v", "*"))
	return dirs
}

// Running returns the shim state of each VM that runs on this node, by uid.
func (n *Node) Running() map[string]shim.State {
	n.t.Helper()
	all := map[string]shim.State{}
	for _, dir := range n.vmDirs() {
		s, state, err := shims.Adopt(dir)
		if err != nil {
			continue
		}
		if s != nil {
			s.Close()
		}
		if state.Shim != nil && vmdir.Alive(state.Shim.VM) {
			all[state.Shim.Instance.UID] = *state.Shim
		}
	}
	return all
}

// PID returns the process id of a VM that runs on this node.
func (n *Node) PID(vm *logv1.VM) int {
	n.t.Helper()
	s, ok := n.Running()[vm.GetUid()]
	if !ok {
		n.t.Fatalf("VM %s does not run on %s", vm.GetName(), n.Name)
	}
	return s.VM.PID
}

func testContext(t testing.TB) context.Context {
	c, cancel := context.WithTimeout(context.Background(), 60*time.Second)
	t.Cleanup(cancel)
	return c
}

// guestFiles returns the kernel and the test guest that scripts/setup has prepared. The test is
// skipped if they or QEMU are missing.
func guestFiles(t testing.TB) (kernel, initrd string) {
	t.Helper()
	if runtime.GOARCH != "amd64" {
		t.Skip("our guest is for amd64")
	}
	if _, err := exec.LookPath("qemu-system-x86_64"); err != nil {
		t.Skip("there is no qemu-system-x86_64: scripts/setup installs it")
	}
	cache := os.Getenv("BLIXARD_CACHE")
	if cache == "" {
		user, err := os.UserCacheDir()
		if err != nil {
			t.Skip(err)
		}
		cache = filepath.Join(user, "blixard")
	}
	kernel, initrd = filepath.Join(cache, "vmlinuz"), filepath.Join(cache, "initrd")
	for _, f := range []string{kernel, initrd} {
		if !fileExists(f) {
			t.Skipf("there is no %s: scripts/setup makes it", f)
		}
	}
	return kernel, initrd
}
