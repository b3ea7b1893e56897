package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/network/router"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// Node is a 'blixard serve' process and its directories. Changed fields take effect at the next start.
type Node struct {
	Name    string `json:"name"`    // empty for the default of serve
	Address string `json:"address"` // empty for the default of serve
	PID     int    `json:"pid"`     // set by Start and Attach
	DataDir string `json:"data"`
	RunDir  string `json:"run"`
	LogFile string `json:"log"`

	Program string   `json:"-"` // empty for this program
	Flags   []string `json:"-"` // more flags of serve
	Env     []string `json:"-"` // more environment variables
	Wrapper []string `json:"-"` // a command that execs the daemon, such as nsenter
	// Detached lets the daemon outlive this process, with Env as its whole environment.
	// Otherwise the daemon gets SIGTERM when this process ends.
	Detached bool `json:"-"`

	process *process
}

// process is one run of a daemon.
type process struct {
	*os.Process
	exited chan struct{}
	state  *os.ProcessState // set before exited is closed; nil unless the daemon is a child
}

// runDirPrefix starts the name of each run directory that NewNode creates.
const runDirPrefix = "bx-"

// NewNode returns a node with a free loopback address and a new run directory. The data and the log
// are in dir/name.
func NewNode(dir, name string) (*Node, error) {
	address, err := FreeAddress()
	if err != nil {
		return nil, err
	}
	base := "/dev/shm" // paths of sockets must be short, and lease pages should be in memory
	if unix.Access(base, unix.W_OK) != nil {
		base = "/tmp"
	}
	run, err := os.MkdirTemp(base, runDirPrefix)
	if err != nil {
		return nil, err
	}
	dir = filepath.Join(dir, name)
	return &Node{Name: name, Address: address, DataDir: filepath.Join(dir, "data"), RunDir: run, LogFile: filepath.Join(dir, "log")}, os.MkdirAll(dir, 0o755)
}

// Command returns the command that runs the daemon. The arguments override the flags of the node.
func (n *Node) Command(flags ...string) *exec.Cmd {
	self, err := os.Executable()
	args := []string{cmp.Or(n.Program, self), "serve", "--data-dir", n.DataDir, "--run-dir", n.RunDir}
	if n.Address != "" {
		args = append(args, "--listen", n.Address)
	}
	if n.Name != "" {
		args = append(args, "--name", n.Name)
	}
	args = slices.Concat(n.Wrapper, args, n.Flags, flags)
	cmd := exec.Command(args[0], args[1:]...)
	if n.Program == "" && err != nil {
		cmd.Err = err
	}
	cmd.Env = append(daemonEnvironment(os.Environ()), n.Env...)
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM} // Ctrl-C must reach only this process
	if n.Detached {
		cmd.Env = append([]string{}, n.Env...)
		cmd.Dir = "/"
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	}
	return cmd
}

// daemonEnvironment omits NOTIFY_SOCKET and most BLIXARD_ variables, which are meant for this command
// or another daemon.
func daemonEnvironment(env []string) []string {
	kept := []string{"LOG_", "SHIM=", "KVM=", "GUEST_NICE=", "NETWORK_MODE=", "VM_USERS=", "CACHE=", "TEMPLATES=", "NIX"}
	return slices.DeleteFunc(env, func(e string) bool {
		name, isBlixard := strings.CutPrefix(e, "BLIXARD_")
		return strings.HasPrefix(e, "NOTIFY_SOCKET=") || isBlixard && !slices.ContainsFunc(kept, func(k string) bool { return strings.HasPrefix(name, k) })
	})
}

// Start starts the daemon, for the first time or again, and appends its output to LogFile.
func (n *Node) Start() error {
	log, err := os.OpenFile(n.LogFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return err
	}
	defer log.Close()
	cmd := n.Command()
	cmd.Stdout = log
	cmd.Stderr = log
	p := &process{exited: make(chan struct{})}
	started := make(chan error)
	go func() {
		runtime.LockOSThread() // Pdeathsig fires when the thread that has started the child ends
		err := cmd.Start()
		started <- err
		if err == nil {
			_ = cmd.Wait() // ProcessState has the result
			p.state = cmd.ProcessState
			close(p.exited)
		}
	}()
	if err := <-started; err != nil {
		return fmt.Errorf("start %s: %w", n, err)
	}
	p.Process = cmd.Process
	n.process = p
	n.PID = p.Pid
	return nil
}

// Attach finds the daemon that listens on the node's socket, so that this process can stop it.
func (n *Node) Attach() error {
	conn, err := net.Dial("unix", n.socketPath())
	if err != nil {
		return err
	}
	defer conn.Close()
	peer, err := socket.PeerOf(conn.(*net.UnixConn))
	if err != nil {
		return err
	}
	pidfd, err := unix.PidfdOpen(peer.PID, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil // the daemon has exited since
	}
	if err != nil {
		return err
	}
	p := &process{exited: make(chan struct{})}
	p.Process, _ = os.FindProcess(peer.PID) // never fails on Unix
	go func() {
		defer unix.Close(pidfd)
		for ready := 0; ready < 1; { // a signal interrupts Poll
			ready, _ = unix.Poll([]unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}, -1)
		}
		close(p.exited)
	}()
	n.process = p
	n.PID = p.Pid
	return nil
}

// String returns the node's name for messages.
func (n *Node) String() string {
	if n.Name == "" {
		return "the daemon"
	}
	return "node " + n.Name
}

// Alive reports whether the daemon of the last Start or Attach is running.
func (n *Node) Alive() bool {
	if n.process == nil {
		return false
	}
	select {
	case <-n.process.exited:
		return false
	default:
		return true
	}
}

// ExitState returns how the daemon of the last Start has exited, or nil if it has not.
func (n *Node) ExitState() *os.ProcessState {
	if n.process == nil || n.Alive() {
		return nil
	}
	return n.process.state
}

// Stop sends SIGTERM to the daemon, and waits for its exit. The VMs keep running.
func (n *Node) Stop(ctx context.Context) error { return n.end(ctx, syscall.SIGTERM) }

// Kill sends SIGKILL to the daemon, and waits for its exit. The VMs keep running.
func (n *Node) Kill() { _ = n.end(context.Background(), syscall.SIGKILL) }

func (n *Node) end(ctx context.Context, signal syscall.Signal) error {
	if !n.Alive() {
		return nil
	}
	if err := n.process.Signal(signal); err != nil && !errors.Is(err, os.ErrProcessDone) {
		return fmt.Errorf("stop %s, process %d: %w", n, n.PID, err)
	}
	select {
	case <-n.process.exited:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%s, process %d, has not ended: %w", n, n.PID, ctx.Err())
	}
}

func (n *Node) socketPath() string { return filepath.Join(n.RunDir, socket.Name) }

// Socket returns the address of the node's Unix socket, for --server.
func (n *Node) Socket() string { return client.UnixScheme + n.socketPath() }

// Dial returns a client of the node's Unix socket. The caller closes it.
func (n *Node) Dial() *client.Client { return client.Dial([]string{n.Socket()}, nil) }

// LogTail returns at most the last limit bytes of the log, or why it can't be read.
func (n *Node) LogTail(limit int64) string {
	f, err := os.Open(n.LogFile)
	if err != nil {
		return err.Error()
	}
	defer f.Close()
	end, _ := f.Seek(0, io.SeekEnd)
	b, _ := io.ReadAll(io.NewSectionReader(f, max(0, end-limit), limit))
	return strings.TrimSpace(string(b))
}

func (n *Node) printLogTail(w io.Writer) {
	fmt.Fprintf(w, "--- the end of %s\n%s\n", n.LogFile, n.LogTail(2000))
}

// VMDirs returns the run directory of each VM on the node. The daemon need not be running.
func (n *Node) VMDirs() []string { return daemon.VMDirs(n.RunDir) }

// RunningVMs returns the shim's state of each VM that runs on the node, by uid.
func (n *Node) RunningVMs() map[string]shim.State {
	running := map[string]shim.State{}
	for _, dir := range n.VMDirs() {
		s, state, err := shimclient.Adopt(dir)
		if s != nil {
			s.Close()
		}
		if err == nil && state.Shim != nil && vmdir.Alive(state.Shim.VM) {
			running[state.Shim.Instance.UID] = *state.Shim
		}
	}
	return running
}

// KillVMs kills the shims, VMs and block servers that a stopped daemon has left running.
func (n *Node) KillVMs() error {
	var errs []error
	for _, dir := range n.VMDirs() {
		errs = append(errs, shimclient.Sweep(dir))
	}
	return errors.Join(append(errs, daemon.KillBlockServers(n.RunDir))...)
}

// Release ends the VMs and the router of a stopped node, and removes the run directory that NewNode has created.
func (n *Node) Release() error {
	if !strings.HasPrefix(filepath.Base(n.RunDir), runDirPrefix) { // the path may come from a file
		return fmt.Errorf("%s is not a temporary run directory", n.RunDir)
	}
	if err := errors.Join(n.KillVMs(), daemon.EndRouters(context.Background(), n.RunDir, router.Leave)); err != nil {
		return err
	}
	return os.RemoveAll(n.RunDir)
}
