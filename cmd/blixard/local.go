package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/runner"
	"github.com/blixard/blixard/vmm/shim/shims"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// localCluster is the cluster that 'blixard run' starts on demand: a single node that listens only
// on a Unix socket.
//
//	DATA/local.json   exists once the cluster was started; see localState
//	DATA/local.lock   held by the command that starts or stops the cluster
//	DATA/local.log    the log of the daemon, unless systemd runs it
type localCluster struct {
	*terminal
	data, run string
	// node is set if the command itself creates or joins a cluster.
	node *NodeFlags
}

// localState is DATA/local.json.
type localState struct {
	// Flags are passed to serve.
	Flags []string `json:"flags,omitempty"`
	// Down is true after 'blixard down'. Otherwise, the next command starts a cluster that does not
	// run, as after a reboot.
	Down bool `json:"down"`
	// VMs are the uids of the VMs that 'blixard down' has stopped, by name.
	VMs map[string]string `json:"vms,omitempty"`
}

// startsLocal determines when a command starts the local cluster. After a reboot, every command
// does.
type startsLocal int

const (
	ifItShouldRun startsLocal = iota
	ifItExists                // also after 'blixard down'
	always                    // also if it has to be created
)

// localStarter is a command that overrides the default, ifItShouldRun.
type localStarter interface{ startsLocal() startsLocal }

func (c *VMCreateCmd) startsLocal() startsLocal { return always }
func (c *VMStartCmd) startsLocal() startsLocal  { return ifItExists }

const (
	localStateFile = "local.json"
	localLockFile  = "local.lock"
	localLogFile   = "local.log"
)

func newLocalCluster(t *terminal) *localCluster {
	return &localCluster{terminal: t,
		data: cmp.Or(os.Getenv("BLIXARD_DATA_DIR"), daemon.DefaultDataDir()),
		run:  cmp.Or(os.Getenv("BLIXARD_RUN_DIR"), runner.DefaultRunRoot())}
}

// findOrStart returns the address of the node on this machine, and starts the local cluster if need be.
func (l *localCluster) findOrStart(ctx context.Context, starts startsLocal) (string, error) {
	own := filepath.Join(l.run, socket.Name)
	for _, path := range []string{own, filepath.Join("/run/blixard", socket.Name)} {
		if socket.CheckDir(filepath.Dir(path)) == nil && isListening("unix", path) {
			return client.UnixScheme + path, l.checkNodeFlags()
		}
	}
	state, err := l.readState()
	started := err == nil
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return "", err
	}
	switch {
	case started && (!state.Down || starts >= ifItExists):
	case started:
		return "", &failure.Failure{Code: failure.ExitError, What: "the node of this machine is stopped", Next: "'blixard start VM' or 'blixard run IMAGE' starts it again; 'blixard serve' runs it in the foreground"}
	case starts < always:
		f := &failure.Failure{Code: failure.ExitError, What: "there is no cluster on this machine", Next: "'blixard run IMAGE' starts one; 'blixard login TOKEN' uses another cluster"}
		if errors.Is(unix.Access(filepath.Join("/run/blixard", socket.Name), unix.W_OK), unix.EACCES) {
			f.What = "you may not use the cluster of this machine"
			f.Next = "ask root to add you to the group " + socket.Group
		}
		return "", f
	}
	return client.UnixScheme + own, l.startCluster(ctx)
}

// checkNodeFlags fails if the command has flags that the running node was not started with.
func (l *localCluster) checkNodeFlags() error {
	flags := l.node.serveFlags()
	state, _ := l.readState() // missing if the user has started the node
	if len(flags) > 0 && (state.Down || !slices.Equal(state.Flags, append(flags, "--no-init"))) {
		return runningNodeError(flags)
	}
	return nil
}

// isListening reports whether a program accepts connections at an address.
func isListening(network, address string) bool {
	c, err := net.DialTimeout(network, address, time.Second)
	if err == nil {
		c.Close()
	}
	return err == nil
}

func (l *localCluster) readState() (s localState, err error) {
	b, err := os.ReadFile(filepath.Join(l.data, localStateFile))
	if err == nil {
		err = json.Unmarshal(b, &s)
	}
	return s, err
}

func (l *localCluster) writeState(s localState) error {
	b, _ := json.Marshal(s)
	file := filepath.Join(l.data, localStateFile)
	if err := os.WriteFile(file+".new", append(b, '\n'), 0o600); err != nil {
		return err
	}
	return os.Rename(file+".new", file)
}

// acquireLock keeps other commands from starting or stopping the cluster until release is called.
func (l *localCluster) acquireLock(ctx context.Context) (release func(), err error) {
	if err := os.MkdirAll(l.data, 0o700); err != nil {
		return nil, err
	}
	f, err := os.OpenFile(filepath.Join(l.data, localLockFile), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		return nil, err
	}
	for {
		err := unix.Flock(int(f.Fd()), unix.LOCK_EX|unix.LOCK_NB)
		if err == nil {
			return func() { f.Close() }, nil
		}
		if !errors.Is(err, unix.EWOULDBLOCK) {
			f.Close()
			return nil, err
		}
		select {
		case <-ctx.Done():
			f.Close()
			return nil, fmt.Errorf("another command starts or stops the local cluster: %w", context.Cause(ctx))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// startCluster starts the daemon, and the VMs that 'blixard down' has stopped.
func (l *localCluster) startCluster(ctx context.Context) error {
	release, err := l.acquireLock(ctx)
	if err != nil {
		return err
	}
	defer release()
	state, err := l.readState()
	first := errors.Is(err, os.ErrNotExist)
	if err != nil && !first {
		return err
	}
	switch {
	case l.node != nil && (first || len(l.node.serveFlags()) > 0):
		state.Flags = append(l.node.serveFlags(), "--no-init")
	case first:
		state.Flags = []string{"--allow=process,nix", "--allow-input=any"}
	}
	p := l.newProgress()
	defer p.clearLine()
	p.setLine("starting the local cluster")
	if !isListening("unix", filepath.Join(l.run, socket.Name)) {
		ended, err := l.startDaemon(state.Flags)
		if err == nil {
			err = l.awaitReady(ctx, ended)
		}
		if err != nil {
			return l.startError(err)
		}
	}
	if err := l.writeState(localState{Flags: state.Flags}); err != nil {
		return err
	}
	p.clearLine()
	if first && l.node != nil {
		fmt.Fprintf(l.err, "Started a node on this machine. Its data are in %s.\n", l.data)
	} else if first {
		fmt.Fprintf(l.err, "Started a cluster on this machine. Its data are in %s, and 'blixard down' stops it.\n", l.data)
	}
	return l.restartVMs(ctx, state.VMs)
}

// startError returns the error for a failed start, and prints the end of the daemon's log file.
func (l *localCluster) startError(err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "the local cluster did not start", Why: err.Error(), Next: "see " + filepath.Join(l.data, localLogFile)}
	if l.usesSystemd() {
		f.Next = "see journalctl -u " + localUnit
		return f
	}
	fmt.Fprintf(l.err, "--- the end of %s\n%s\n", filepath.Join(l.data, localLogFile), readTail(filepath.Join(l.data, localLogFile), 2000))
	return f
}

// startDaemon starts the daemon: as a service, or as a process of its own session. ended is closed when
// the process has ended; it is nil for a service.
func (l *localCluster) startDaemon(flags []string) (ended chan struct{}, err error) {
	self, err := os.Executable()
	if err != nil {
		return nil, err
	}
	args := []string{"serve", "--listen", daemon.NoPort, "--data-dir", l.data, "--run-dir", l.run}
	args = append(args, flags...)
	if l.usesSystemd() {
		return nil, startUnit(self, args)
	}
	log, err := os.OpenFile(filepath.Join(l.data, localLogFile), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o600)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd := exec.Command(self, args...)
	cmd.Env, cmd.Dir = nodeEnvironment(), "/"
	cmd.Stdout, cmd.Stderr = log, log
	cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if err := cmd.Start(); err != nil {
		return nil, err
	}
	ended = make(chan struct{})
	go func() { cmd.Wait(); close(ended) }()
	return ended, nil
}

// nodeEnvironment returns the environment for a daemon that a command starts. The result omits
// NOTIFY_SOCKET and most BLIXARD_ variables, which are meant for this command or another daemon.
// keep adds prefixes (after BLIXARD_) to pass on.
func nodeEnvironment(keep ...string) []string {
	keep = append(keep, "LOG_", "SHIM=", "KVM=", "VM_USERS=", "CACHE=", "NIX")
	return slices.DeleteFunc(os.Environ(), func(e string) bool {
		return strings.HasPrefix(e, "NOTIFY_SOCKET=") || strings.HasPrefix(e, "BLIXARD_") &&
			!slices.ContainsFunc(keep, func(k string) bool { return strings.HasPrefix(e, "BLIXARD_"+k) })
	})
}

func (l *localCluster) dial() *client.Client {
	return client.Dial([]string{client.UnixScheme + filepath.Join(l.run, socket.Name)}, nil)
}

// isOnlyNode reports whether the node that has answered is the only member of a cluster.
func isOnlyNode(c *blixardv1.Cluster) bool {
	nodes := c.GetStatus().GetNodes()
	return len(nodes) == 1 && nodes[0].GetName() == c.GetStatus().GetNode()
}

// awaitReady waits until the node responds and, if it is a cluster of its own, can run VMs.
func (l *localCluster) awaitReady(ctx context.Context, ended chan struct{}) error {
	c := l.dial()
	defer c.Close()
	last := errors.New("no answer")
	for {
		try, cancel := context.WithTimeout(ctx, 2*time.Second)
		r, err := c.API.Cluster.GetCluster(try, &blixardv1.GetClusterRequest{})
		cancel()
		if connect.CodeOf(err) == connect.CodePermissionDenied {
			return nil
		} else if err != nil {
			last = err
		} else if st := r.GetStatus(); !isOnlyNode(r) || st.GetQuorum() && st.Nodes[0].GetStatus().GetPhase() == blixardv1.NodePhase_NODE_PHASE_READY {
			return nil
		}
		select {
		case <-ended:
			return errors.New("the daemon has ended")
		case <-ctx.Done():
			return fmt.Errorf("it was not ready in time: %w", last)
		case <-time.After(20 * time.Millisecond):
		}
	}
}

// restartVMs starts the VMs that 'blixard down' has stopped. A failed start is printed, and does not
// fail the command.
func (l *localCluster) restartVMs(ctx context.Context, vms map[string]string) error {
	c := l.dial()
	defer c.Close()
	for name, uid := range vms {
		_, err := c.API.VM.StartVM(ctx, &blixardv1.StartVMRequest{Name: name, Uid: uid})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			fmt.Fprintf(l.err, "VM %s was not started again: %s\n", name, oneLine(failure.AsFailure(err).What))
		}
	}
	return ctx.Err()
}

// DownCmd stops the local cluster.
type DownCmd struct{}

func (c *DownCmd) Run(g *Globals, t *terminal, ctx *runContext) error {
	l := newLocalCluster(t)
	state, err := l.readState()
	if errors.Is(err, os.ErrNotExist) {
		return &failure.Failure{Code: failure.ExitConflict, What: "there is no local cluster to stop", Why: "'blixard run' has not started one on this machine",
			Next: "stop a node of another cluster with its 'blixard serve'"}
	}
	if err != nil {
		return err
	}
	limited, cancel := context.WithTimeout(ctx, g.timeoutOrDefault())
	defer cancel()
	release, err := l.acquireLock(limited)
	if err != nil {
		return err
	}
	defer release()
	if isListening("unix", filepath.Join(l.run, socket.Name)) {
		if err := l.stopCluster(limited, &state); err != nil {
			return err
		}
	}
	state.Down = true
	return errors.Join(l.writeState(state), l.killOrphanedVMs())
}

// stopCluster shuts the VMs down, then ends the daemon.
func (l *localCluster) stopCluster(ctx context.Context, state *localState) error {
	c := l.dial()
	defer c.Close()
	p := l.newProgress()
	defer p.clearLine()
	self, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if connect.CodeOf(err) == connect.CodePermissionDenied && !l.hasLiveVMs() {
		return l.stopDaemon(ctx)
	}
	if err != nil {
		return err
	}
	if !isOnlyNode(self) { // the VMs of other machines must continue
		if name := self.GetStatus().GetNode(); l.hasLiveVMs() {
			return &failure.Failure{Code: failure.ExitConflict, What: "the node " + name + " runs VMs of a cluster with other machines", Next: "blixard node drain --stop-local " + name}
		}
		return l.stopDaemon(ctx)
	}
	p.setLine("stopping the VMs")
	running, err := runningVMs(ctx, c)
	if err != nil {
		return err
	}
	if state.VMs == nil {
		state.VMs = map[string]string{}
	}
	for _, vm := range running {
		state.VMs[vm.GetName()] = vm.GetUid()
	}
	if err := l.writeState(*state); err != nil { // before the first VM is stopped: this command can be killed
		return err
	}
	var errs []error
	for _, vm := range running {
		r, err := c.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: vm.GetName(), Uid: vm.GetUid()})
		if err == nil {
			vm.Revision = r.GetRevision()
		} else if connect.CodeOf(err) != connect.CodeNotFound {
			errs = append(errs, err)
		}
	}
	for i, vm := range running {
		p.setLine("stopping the VMs: %d of %d", i, len(running))
		_, err := c.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: vm.GetName(), Uid: vm.GetUid(), Revision: vm.GetRevision(), Condition: blixardv1.VMCondition_VM_CONDITION_STOPPED})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			errs = append(errs, err)
		}
	}
	p.setLine("stopping the local cluster")
	return errors.Join(errors.Join(errs...), l.stopDaemon(ctx))
}

// runningVMs returns the VMs that run, or will run without another command.
func runningVMs(ctx context.Context, c *client.Client) (list []*blixardv1.VM, err error) {
	for token := ""; ; {
		r, err := c.API.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{PageToken: token})
		if err != nil {
			return nil, err
		}
		for _, vm := range r.GetVms() {
			phase, wanted := vm.GetStatus().GetPhase(), vm.GetDesiredState()
			if (wanted == blixardv1.DesiredState_DESIRED_STATE_RUNNING || wanted == blixardv1.DesiredState_DESIRED_STATE_PAUSED) &&
				phase != blixardv1.VMPhase_VM_PHASE_STOPPED && phase != blixardv1.VMPhase_VM_PHASE_FAILED {
				list = append(list, vm)
			}
		}
		if token = r.GetNextPageToken(); token == "" {
			return list, nil
		}
	}
}

// stopDaemon terminates the daemon, and waits for its exit.
func (l *localCluster) stopDaemon(ctx context.Context) error {
	if l.usesSystemd() {
		return stopUnit()
	}
	conn, err := net.Dial("unix", filepath.Join(l.run, socket.Name))
	if err != nil {
		return err
	}
	peer, err := socket.PeerOf(conn.(*net.UnixConn)) // the process that listens
	conn.Close()
	if err != nil {
		return err
	}
	process, err := unix.PidfdOpen(peer.PID, 0)
	if errors.Is(err, unix.ESRCH) {
		return nil
	}
	if err != nil {
		return err
	}
	defer unix.Close(process)
	if err := unix.PidfdSendSignal(process, unix.SIGTERM, nil, 0); err != nil && !errors.Is(err, unix.ESRCH) {
		return fmt.Errorf("stop the daemon, process %d: %w", peer.PID, err)
	}
	for ctx.Err() == nil {
		n, err := unix.Poll([]unix.PollFd{{Fd: int32(process), Events: unix.POLLIN}}, 100)
		if n > 0 {
			return nil
		}
		if err != nil && !errors.Is(err, unix.EINTR) {
			return err
		}
	}
	return fmt.Errorf("the daemon, process %d, has not ended: %w", peer.PID, ctx.Err())
}

// hasLiveVMs reports whether a VM runs on this machine.
func (l *localCluster) hasLiveVMs() bool {
	dirs, _ := filepath.Glob(filepath.Join(l.run, "*", "v", "*"))
	return slices.ContainsFunc(dirs, func(dir string) bool {
		shim, state, err := shims.Adopt(dir)
		if shim != nil {
			shim.Close()
		}
		return err == nil && state.Shim != nil && vmdir.Alive(state.Shim.VM)
	})
}

// killOrphanedVMs kills the VMs that a killed daemon has left running.
func (l *localCluster) killOrphanedVMs() error {
	dirs, err := filepath.Glob(filepath.Join(l.run, "*", "v", "*"))
	errs := []error{err}
	for _, dir := range dirs {
		errs = append(errs, shims.Sweep(dir))
	}
	return errors.Join(errs...)
}
