package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/socket"
)

// UpCmd runs a development cluster: several 'blixard serve' processes on loopback, each with its own
// directories.
type UpCmd struct {
	Nodes     int           `default:"3" help:"Number of nodes."`
	Dir       string        `placeholder:"DIR" help:"Directory for all data (default: a temporary one). An existing cluster in it is started again."`
	Keep      bool          `help:"Keep the directory at the end."`
	Lease     time.Duration `placeholder:"15s" help:"Lease duration. A shorter lease restarts lost VMs sooner (minimum 3s)."`
	AllowPath []string      `placeholder:"DIR" help:"Directory that VMs may share (vm create --share). Repeatable."`
	ServeFlag []string      `name:"serve-flag" sep:"none" hidden:"" help:"Flags to pass to each 'blixard serve'."`
}

// upState is the content of DIR/up.json, which describes the cluster for scripts and for a restart.
type upState struct {
	Lease string   `json:"lease,omitempty"`
	Keep  bool     `json:"keep,omitempty"`
	Nodes []upNode `json:"nodes"`
}

type upNode struct {
	Name    string `json:"name"`
	Address string `json:"address"`
	PID     int    `json:"pid"`
	Data    string `json:"data"`
	Run     string `json:"run"`
	Log     string `json:"log"`

	cmd      *exec.Cmd
	ended    chan struct{} // closed when the process has ended
	reported bool          // the exit was printed
}

type upCluster struct {
	*UpCmd
	g          *Globals
	t          *terminal
	dir        string
	createdDir bool // DIR did not exist before
	ownsDir    bool // this process holds the lock of DIR
	lock       *os.File
	state      upState
}

func (c *UpCmd) Run(g *Globals, t *terminal, ctx *runContext) (err error) {
	if c.Nodes < 1 || c.Nodes > 32 {
		return failure.Usagef("--nodes %d: want 1 to 32", c.Nodes)
	}
	for i, p := range c.AllowPath {
		var err error
		if c.AllowPath[i], err = filepath.Abs(p); err != nil {
			return err
		}
	}
	if c.Lease != 0 && (c.Lease < time.Second || c.Lease > time.Hour) {
		return failure.Usagef("--lease %s: want 1s to 1h", c.Lease)
	}
	runtime.LockOSThread() // Pdeathsig fires when the parent thread ends
	u := &upCluster{UpCmd: c, g: g, t: t}
	defer func() { err = errors.Join(err, u.tearDown()) }()
	if err := u.prepareDirs(); err != nil {
		return err
	}
	if err := u.startNodes(ctx); err != nil {
		return u.withLogs(err)
	}
	for ctx.Err() == nil {
		u.reportExits(ctx)
	}
	return nil
}

// prepareDirs creates the directories of a new cluster, or loads the state of a kept one.
func (u *upCluster) prepareDirs() (err error) {
	if u.Dir == "" {
		u.dir, err = os.MkdirTemp("", upPrefix)
	} else if u.dir, err = filepath.Abs(u.Dir); err == nil {
		err = u.ensureDir()
	}
	if err == nil {
		err = u.lockDir()
	}
	if err != nil {
		return err
	}
	u.Keep = u.Keep || u.Dir != "" && fileExists(u.stateFile())
	u.ownsDir = true
	u.sweepAbandoned()
	u.state.Keep = u.Keep || u.Dir != ""
	if b, err := os.ReadFile(u.stateFile()); err == nil {
		if err := json.Unmarshal(b, &u.state); err != nil {
			return fmt.Errorf("%s: %w; remove the directory, or name another with --dir", u.stateFile(), err)
		}
		return nil
	}
	for i := range u.Nodes {
		name := "n" + strconv.Itoa(i+1)
		address, err := freeAddress()
		if err != nil {
			return err
		}
		run, err := os.MkdirTemp(runBase(), runPrefix)
		if err != nil {
			return err
		}
		dir := filepath.Join(u.dir, name)
		u.state.Nodes = append(u.state.Nodes, upNode{Name: name, Address: address,
			Data: filepath.Join(dir, "data"), Run: run, Log: filepath.Join(dir, "log")})
	}
	return nil
}

// ensureDir creates the directory of --dir. An existing one must be empty or contain a cluster of
// 'blixard up', because it may be cleared at the end.
func (u *upCluster) ensureDir() error {
	entries, err := os.ReadDir(u.dir)
	switch {
	case errors.Is(err, os.ErrNotExist):
		u.createdDir = true
		return os.MkdirAll(u.dir, 0o700)
	case err != nil:
		return &failure.Failure{Code: failure.ExitUsage, What: "cannot use --dir " + u.Dir, Why: err.Error(), Next: "use a new or empty directory"}
	case len(entries) > 0 && !fileExists(u.stateFile()) && !fileExists(filepath.Join(u.dir, upLock)):
		return &failure.Failure{Code: failure.ExitUsage, What: "cannot use --dir " + u.Dir,
			Why: fmt.Sprintf("the directory contains other files, such as %s, and no cluster of 'blixard up'", entries[0].Name()), Next: "use a new or empty directory"}
	}
	return nil
}

// removeFiles removes the files of the cluster. removeFiles also removes the directory, if this
// command created it and it is now empty.
func (u *upCluster) removeFiles() error {
	var errs []error
	for _, n := range u.state.Nodes {
		errs = append(errs, os.RemoveAll(filepath.Join(u.dir, n.Name)))
	}
	for _, name := range []string{upFile, upLock} {
		if err := os.Remove(filepath.Join(u.dir, name)); !errors.Is(err, os.ErrNotExist) {
			errs = append(errs, err)
		}
	}
	if u.createdDir || u.Dir == "" {
		if err := os.Remove(u.dir); !errors.Is(err, unix.ENOTEMPTY) {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// The next 'blixard up' finds leftovers by these names.
const (
	upPrefix  = "blixard-up-"
	upFile    = "up.json"
	runPrefix = "bx-"
)

func (u *upCluster) stateFile() string { return filepath.Join(u.dir, upFile) }

func fileExists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// runBase returns the parent of run directories: a short path, in memory if possible.
func runBase() string {
	if unix.Access("/dev/shm", unix.W_OK) == nil {
		return "/dev/shm"
	}
	return "/tmp"
}

func (u *upCluster) startNodes(ctx context.Context) error {
	share := u.capacityFlags()
	for i := range u.state.Nodes {
		if err := u.spawnNode(&u.state.Nodes[i], share); err != nil {
			return err
		}
	}
	b, _ := json.MarshalIndent(u.state, "", "  ")
	if err := os.WriteFile(u.stateFile(), append(b, '\n'), 0o600); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, u.g.timeoutOrDefault())
	defer cancel()
	p := u.t.newProgress()
	defer p.clearLine()
	for i := range u.state.Nodes {
		p.setLine("starting %s", u.state.Nodes[i].Name)
		if err := u.initOrJoin(ctx, i); err != nil {
			return err
		}
	}
	p.setLine("waiting until every node is ready")
	nodes, err := u.awaitReady(ctx)
	if err != nil {
		return err
	}
	p.clearLine()
	return u.printWelcome(nodes)
}

// capacityFlags returns the flags that give each node an equal share of the machine.
func (u *upCluster) capacityFlags() []string {
	n := uint64(len(u.state.Nodes))
	vcpus := (uint64(runtime.NumCPU()) + n - 1) / n
	args := []string{"--vcpus", fmt.Sprint(vcpus)}
	var memory unix.Sysinfo_t
	if unix.Sysinfo(&memory) == nil {
		total := memory.Totalram * uint64(memory.Unit) >> 20
		args = append(args, "--memory", fmt.Sprint(max(256, total*8/10/n)))
	}
	var fs unix.Statfs_t
	if unix.Statfs(u.dir, &fs) == nil {
		args = append(args, "--disk", fmt.Sprint(max(256, fs.Bavail*uint64(fs.Bsize)>>20*8/10/n)))
	}
	return args
}

func (u *upCluster) spawnNode(n *upNode, share []string) error {
	for _, d := range []string{n.Data, n.Run} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			return err
		}
	}
	log, err := os.OpenFile(n.Log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	self, err := os.Executable()
	if err != nil {
		return err
	}
	args := append([]string{"serve", "--name", n.Name, "--data-dir", n.Data, "--run-dir", n.Run, "--listen", n.Address, "--allow", "process,nix", "--allow-input", "any"}, share...)
	for _, p := range u.AllowPath {
		args = append(args, "--allow-path", p)
	}
	n.cmd = exec.Command(self, append(args, u.ServeFlag...)...)
	n.cmd.Env = nodeEnvironment()
	n.cmd.Stdout, n.cmd.Stderr = log, log
	// Ctrl-C must reach only this process. If it is killed, the nodes get SIGTERM.
	n.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM}
	if err := n.cmd.Start(); err != nil {
		return fmt.Errorf("start %s: %w", n.Name, err)
	}
	n.PID, n.ended = n.cmd.Process.Pid, make(chan struct{})
	go func() { n.cmd.Wait(); close(n.ended) }()
	return nil
}

// initOrJoin waits until node i responds. Unless it is already a member, the first node creates the
// cluster and the others join.
func (u *upCluster) initOrJoin(ctx context.Context, i int) error {
	n := &u.state.Nodes[i]
	c := client.Dial([]string{n.socket()}, nil)
	defer c.Close()
	status, err := u.awaitResponse(ctx, c, n)
	if err != nil || status.GetId() != "" {
		return err
	}
	if i == 0 {
		// All nodes share the CPUs of one machine anyway.
		s := &blixardv1.Settings{VcpuOvercommit: 4}
		if u.Lease != 0 {
			s.Lease, s.Renew = durationpb.New(u.Lease), durationpb.New((u.Lease / 5).Truncate(time.Millisecond))
		}
		_, err = c.API.Cluster.CreateCluster(ctx, &blixardv1.CreateClusterRequest{Settings: s})
		if err != nil {
			return fmt.Errorf("init %s: %w", n.Name, err)
		}
		return nil
	}
	if err := u.join(ctx, c, n); err != nil {
		return fmt.Errorf("join %s: %w", n.Name, err)
	}
	return nil
}

// join adds a node to the cluster of the first one, and gives its local users all rights.
func (u *upCluster) join(ctx context.Context, c *client.Client, n *upNode) error {
	first := client.Dial(u.nodeAddresses()[:1], nil)
	defer first.Close()
	invitation, err := first.API.Access.CreateToken(ctx, &blixardv1.CreateTokenRequest{Kind: blixardv1.TokenKind_TOKEN_KIND_NODE})
	if err != nil {
		return err
	}
	if _, err := c.API.Cluster.JoinCluster(ctx, &blixardv1.JoinClusterRequest{Token: invitation.Secret}); err != nil {
		return err
	}
	_, err = first.API.Access.SetUserRole(ctx, &blixardv1.SetUserRoleRequest{Name: "local/" + n.Name, Role: blixardv1.Role_ROLE_ADMIN})
	return err
}

func (n *upNode) socket() string { return client.UnixScheme + filepath.Join(n.Run, socket.Name) }

func (u *upCluster) awaitResponse(ctx context.Context, c *client.Client, n *upNode) (*blixardv1.Cluster, error) {
	for {
		try, cancel := context.WithTimeout(ctx, 2*time.Second)
		r, err := c.API.Cluster.GetCluster(try, &blixardv1.GetClusterRequest{})
		cancel()
		if err == nil {
			return r, nil
		}
		select {
		case <-n.ended:
			return nil, fmt.Errorf("node %s ended: %s", n.Name, n.cmd.ProcessState)
		case <-ctx.Done():
			return nil, fmt.Errorf("node %s does not answer: %w", n.Name, err)
		case <-time.After(30 * time.Millisecond):
		}
	}
}

// awaitReady waits until every node is a host with a lease, and the servers vote.
func (u *upCluster) awaitReady(ctx context.Context) ([]*blixardv1.Node, error) {
	c := client.Dial(u.nodeAddresses(), nil)
	defer c.Close()
	for {
		r, err := c.API.Node.ListNodes(ctx, &blixardv1.ListNodesRequest{})
		waits := "no answer"
		if err == nil {
			waits = ""
			for _, n := range r.GetNodes() {
				if n.GetStatus().GetServer() && !n.GetStatus().GetVoter() && len(u.state.Nodes) > 2 || nodeStatus(n) != "Ready" {
					waits = fmt.Sprintf("%s is %s, server: %s", n.GetName(), nodeStatus(n), serverText(n))
				}
			}
			if waits == "" && len(r.GetNodes()) >= len(u.state.Nodes) {
				return r.GetNodes(), nil
			}
		}
		select {
		case <-ctx.Done():
			return nil, &failure.Failure{Code: failure.ExitTimeout, What: "the cluster did not start within " + u.g.timeoutOrDefault().String(), Why: waits}
		case <-time.After(50 * time.Millisecond):
		}
	}
}

func (u *upCluster) nodeAddresses() []string {
	var a []string
	for _, n := range u.state.Nodes {
		a = append(a, n.socket())
	}
	return a
}

func (u *upCluster) printWelcome(nodes []*blixardv1.Node) error {
	t := table{head: []string{"NODE", "ADDRESS", "PID", "VCPUS", "MEMORY", "HYPERVISORS"}}
	for _, n := range u.state.Nodes {
		for _, m := range nodes {
			if m.GetName() == n.Name {
				st := m.GetStatus()
				t.rows = append(t.rows, []string{n.Name, n.Address, fmt.Sprint(n.PID),
					fmt.Sprint(st.GetCapacity().GetVcpus()), sizeText(st.GetCapacity().GetMemoryBytes()), hypervisorsText(st.GetHypervisors())})
			}
		}
	}
	if err := t.printTo(u.t.out, false); err != nil {
		return err
	}
	fmt.Fprintf(u.t.out, `
Talk to it from another terminal:
  export BLIXARD_SERVER=%s
  blixard vm create hello --process -- /bin/sh -c 'while :; do date; sleep 1; done'
  blixard vm logs -f hello
Logs and data: %s%s
Ctrl-C ends everything, VMs included.
`, strings.Join(u.nodeAddresses(), ","), u.dir, map[bool]string{false: ", removed at the end (--keep leaves them)"}[u.Keep])
	return nil
}

// reportExits prints each node that has exited, once, and then sleeps briefly.
func (u *upCluster) reportExits(ctx context.Context) {
	for i := range u.state.Nodes {
		n := &u.state.Nodes[i]
		if n.reported {
			continue
		}
		select {
		case <-n.ended:
			n.reported = true
			fmt.Fprintf(u.t.err, "node %s ended: %s (log: %s)\n", n.Name, n.cmd.ProcessState, n.Log)
		default:
		}
	}
	select {
	case <-ctx.Done():
	case <-time.After(200 * time.Millisecond):
	}
}

// tearDown stops the nodes, kills their VMs, and removes the directories unless they are kept.
func (u *upCluster) tearDown() error {
	for _, n := range u.state.Nodes {
		if n.cmd != nil && n.cmd.Process != nil {
			n.cmd.Process.Signal(syscall.SIGTERM)
		}
	}
	deadline := time.After(15 * time.Second)
	for _, n := range u.state.Nodes {
		if n.ended == nil {
			continue
		}
		select {
		case <-n.ended:
		case <-deadline:
			n.cmd.Process.Kill()
			<-n.ended
		}
	}
	var errs []error
	for _, n := range u.state.Nodes {
		_, err := n.killVMs()
		errs = append(errs, err)
	}
	if u.ownsDir && !u.Keep {
		errs = append(errs, u.removeFiles())
	}
	return errors.Join(errs...)
}

// withLogs prints the end of each node's log, and returns err.
func (u *upCluster) withLogs(err error) error {
	for _, n := range u.state.Nodes {
		fmt.Fprintf(u.t.err, "--- the end of %s\n%s\n", n.Log, readTail(n.Log, 2000))
	}
	return err
}

func readTail(path string, most int64) string {
	f, err := os.Open(path)
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	if end, err := f.Seek(0, io.SeekEnd); err == nil {
		f.Seek(max(0, end-most), io.SeekStart)
	}
	b, _ := io.ReadAll(io.LimitReader(f, most))
	return strings.TrimSpace(string(b))
}
