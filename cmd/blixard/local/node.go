package local

import (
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
	"github.com/blixard/blixard/vmm/durable"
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

	// Paths of sockets must be short, and lease pages should be in memory.
	runParent := "/dev/shm"
	if unix.Access(runParent, unix.W_OK) != nil {
		runParent = "/tmp"
	}
	runDir, err := os.MkdirTemp(runParent, runDirPrefix)
	if err != nil {
		return nil, fmt.Errorf("create the run directory of node %s: %w", name, err)
	}

	nodeDir := filepath.Join(dir, name)
	node := &Node{
		Name:    name,
		Address: address,
		DataDir: filepath.Join(nodeDir, "data"),
		RunDir:  runDir,
		LogFile: filepath.Join(nodeDir, "log"),
	}
	return node, os.MkdirAll(nodeDir, 0o755)
}

// Command returns the command that runs the daemon. The arguments override the flags of the node.
func (n *Node) Command(flags ...string) *exec.Cmd {
	program := n.Program
	var programErr error
	if program == "" {
		program, programErr = os.Executable()
	}

	args := []string{program, "serve", "--data-dir", n.DataDir, "--run-dir", n.RunDir}
	if n.Address != "" {
		args = append(args, "--listen", n.Address)
	}
	if n.Name != "" {
		args = append(args, "--name", n.Name)
	}
	args = slices.Concat(n.Wrapper, args, n.Flags, flags)

	cmd := exec.Command(args[0], args[1:]...)
	if programErr != nil {
		cmd.Err = programErr // Start returns it
	}

	if n.Detached {
		cmd.Env = append([]string{}, n.Env...) // with nil, the daemon would inherit the environment
		cmd.Dir = "/"
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	} else {
		cmd.Env = append(daemonEnvironment(os.Environ()), n.Env...)
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM} // Ctrl-C must reach only this process
	}
	return cmd
}

// daemonEnvironment omits NOTIFY_SOCKET and most BLIXARD_ variables, which are meant for this command
// or another daemon.
func daemonEnvironment(env []string) []string {
	return slices.DeleteFunc(env, isOmittedVariable)
}

// isOmittedVariable reports whether daemonEnvironment omits an entry of the form NAME=VALUE.
func isOmittedVariable(entry string) bool {
	name, isBlixard := strings.CutPrefix(entry, "BLIXARD_")
	if !isBlixard {
		return strings.HasPrefix(entry, "NOTIFY_SOCKET=")
	}

	for _, kept := range []string{"LOG_", "SHIM=", "KVM=", "GUEST_NICE=", "NETWORK_MODE=", "VM_USERS=", "CACHE=", "TEMPLATE_DIR=", "NIX"} {
		if strings.HasPrefix(name, kept) {
			return false
		}
	}
	return true
}

// maxLogBytes is the size from which a start begins a new LogFile. No journal limits the log of such a daemon.
const maxLogBytes = 16 << 20

// rotateLog gives a large LogFile the suffix .1, in place of the previous one.
func (n *Node) rotateLog() error {
	info, err := os.Stat(n.LogFile)
	if err != nil || info.Size() < maxLogBytes {
		return nil // Start reports a file that it can't open
	}
	if err := durable.Rename(n.LogFile, n.LogFile+".1"); err != nil {
		return fmt.Errorf("begin a new log of %s: %w", n, err)
	}
	return nil
}

// Start starts the daemon, for the first time or again, and appends its output to LogFile.
func (n *Node) Start() error {
	if err := n.rotateLog(); err != nil {
		return err
	}
	log, err := os.OpenFile(n.LogFile, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("open the log of %s: %w", n, err)
	}
	defer log.Close() // only the daemon writes, to its own descriptor

	cmd := n.Command()
	cmd.Stdout = log
	cmd.Stderr = log
	child, err := startChild(cmd)
	if err != nil {
		return fmt.Errorf("start %s: %w", n, err)
	}

	n.process = child
	n.PID = child.Pid
	return nil
}

// startChild starts a command on a thread that lasts until the command exits, because Pdeathsig fires when the
// thread that has started the child ends.
func startChild(cmd *exec.Cmd) (*process, error) {
	child := &process{exited: make(chan struct{})}
	started := make(chan error)
	go func() {
		runtime.LockOSThread()
		err := cmd.Start()
		started <- err
		if err != nil {
			return
		}

		_ = cmd.Wait() // ProcessState has the result
		child.state = cmd.ProcessState
		close(child.exited)
	}()

	if err := <-started; err != nil {
		return nil, err
	}
	child.Process = cmd.Process
	return child, nil
}

// Attach finds the daemon that listens on the node's socket, so that this process can stop it.
func (n *Node) Attach() error {
	conn, err := net.Dial("unix", n.socketPath())
	if err != nil {
		return fmt.Errorf("find the process of %s: %w", n, err)
	}
	defer conn.Close()
	peer, err := socket.PeerOf(conn.(*net.UnixConn))
	if err != nil {
		return fmt.Errorf("find the process of %s: %w", n, err)
	}

	// The daemon is not a child of this process, so only a pidfd reports its exit.
	pidfd, err := unix.PidfdOpen(peer.PID, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil // the daemon has exited since
	}
	if err != nil {
		return fmt.Errorf("watch %s, process %d: %w", n, peer.PID, err)
	}
	found := &process{exited: make(chan struct{})}
	found.Process, _ = os.FindProcess(peer.PID) // never fails on Unix
	go func() {
		defer unix.Close(pidfd)
		awaitExit(pidfd)
		close(found.exited)
	}()

	n.process = found
	n.PID = found.Pid
	return nil
}

// awaitExit blocks until the process of a pidfd has exited.
func awaitExit(pidfd int) {
	const noTimeout = -1
	fds := []unix.PollFd{{Fd: int32(pidfd), Events: unix.POLLIN}}
	for {
		if ready, _ := unix.Poll(fds, noTimeout); ready > 0 { // a signal interrupts Poll
			return
		}
	}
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

	size, _ := f.Seek(0, io.SeekEnd) // the tail only explains another failure
	start := max(0, size-limit)
	tail, _ := io.ReadAll(io.NewSectionReader(f, start, limit))
	return strings.TrimSpace(string(tail))
}

func (n *Node) printLogTail(w io.Writer) {
	const tailBytes = 2000
	fmt.Fprintf(w, "--- the end of %s\n%s\n", n.LogFile, n.LogTail(tailBytes))
}

// VMDirs returns the run directory of each VM on the node. The daemon need not be running.
func (n *Node) VMDirs() []string { return daemon.VMDirs(n.RunDir) }

// RunningVMs returns the shim's state of each VM that runs on the node, by uid.
func (n *Node) RunningVMs() map[string]shim.State {
	running := map[string]shim.State{}
	for _, dir := range n.VMDirs() {
		conn, state, err := shimclient.Adopt(dir)
		if conn != nil {
			_ = conn.Close() // only the state was needed
		}
		if err != nil || state.Shim == nil {
			continue
		}
		if vmdir.Alive(state.Shim.VM) {
			running[state.Shim.Instance.UID] = *state.Shim
		}
	}
	return running
}

func (n *Node) hasRunningVMs() bool { return len(n.RunningVMs()) > 0 }

// KillVMs kills the shims, VMs and block servers that a stopped daemon has left running.
func (n *Node) KillVMs() error {
	var errs []error
	for _, dir := range n.VMDirs() {
		errs = append(errs, shimclient.Sweep(dir))
	}
	errs = append(errs, daemon.KillBlockServers(n.RunDir))
	return errors.Join(errs...)
}

// endProcesses ends all that a stopped daemon has left running: VMs, block servers and the router.
func (n *Node) endProcesses(ctx context.Context) error {
	vmsErr := n.KillVMs()
	routersErr := daemon.EndRouters(ctx, n.RunDir, router.Leave)
	return errors.Join(vmsErr, routersErr)
}

// Release ends the VMs and the router of a stopped node, and removes the run directory that NewNode has created.
func (n *Node) Release() error {
	if !strings.HasPrefix(filepath.Base(n.RunDir), runDirPrefix) { // the path may come from a file
		return fmt.Errorf("%s is not a temporary run directory", n.RunDir)
	}
	if err := n.endProcesses(context.Background()); err != nil {
		return err
	}
	return os.RemoveAll(n.RunDir)
}
