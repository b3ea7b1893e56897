package local

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"golang.org/x/sys/unix"

	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/rpc/socket"
	"github.com/blixard/blixard/vmm/runner"
)

// Machine is the node that commands start on demand. The node listens only on a Unix socket until it joins
// a cluster or invites another node.
//
//	DATA/local.json   exists once the node was started; see machineState
//	DATA/local.lock   held by the command that starts or stops the node
//	DATA/local.log    the log of the daemon, unless systemd runs it
type Machine struct {
	Node *Node
	out  Output
}

// machineState is DATA/local.json.
type machineState struct {
	// Flags are passed to serve.
	Flags []string `json:"flags,omitempty"`
	// Down is true after 'blixard down'. Otherwise, the next command starts a node that does not
	// run, as after a reboot.
	Down bool `json:"down"`
	// VMs are the uids of the VMs that 'blixard down' has stopped, by name.
	VMs map[string]string `json:"vms,omitempty"`
}

// StartPolicy determines when a command starts the node of this machine.
type StartPolicy int

const (
	// StartUnlessDown starts an existing node, as after a reboot, but not after 'blixard down'.
	StartUnlessDown StartPolicy = iota
	// StartIfExists also starts the node after 'blixard down'.
	StartIfExists
	// StartAlways also creates the node.
	StartAlways
)

// Demand describes what a command requires of the node of this machine.
type Demand struct {
	Policy StartPolicy
	// NoInit is true if the command itself creates or joins a cluster.
	NoInit bool
	// Flags are the sorted flags of serve that such a command was given.
	Flags []string
}

func (d Demand) serveFlags() []string { return append(slices.Clip(d.Flags), "--no-init") }

// systemSocket is the socket of a daemon that root has started.
const systemSocket = "/run/blixard/" + socket.Name

// NewMachine returns the node in dataDir and runDir. An empty path stands for the default of serve.
func NewMachine(dataDir, runDir string, out Output) *Machine {
	dataDir, runDir = cmp.Or(dataDir, daemon.DefaultDataDir()), cmp.Or(runDir, runner.DefaultRunRoot())
	return &Machine{out: out,
		Node: &Node{Address: daemon.NoPort, DataDir: dataDir, RunDir: runDir, LogFile: filepath.Join(dataDir, "local.log"), Detached: true}}
}

func (m *Machine) stateFile() string { return filepath.Join(m.Node.DataDir, "local.json") }

// Exists reports whether the node was ever started.
func (m *Machine) Exists() bool { return exists(m.stateFile()) }

// FindOrStart returns the address of a node on this machine, and starts one if the demand allows that.
func (m *Machine) FindOrStart(ctx context.Context, demand Demand) (string, error) {
	var state machineState
	err := readJSON(m.stateFile(), &state) // missing if the user has started the node
	for _, path := range []string{m.Node.socketPath(), systemSocket} {
		if socket.CheckDir(filepath.Dir(path)) != nil || !isListening(path) {
			continue
		}
		if len(demand.Flags) > 0 && (state.Down || !slices.Equal(state.Flags, demand.serveFlags())) {
			return "", AlreadyRunningError(demand.Flags)
		}
		return client.UnixScheme + path, nil
	}
	switch missing := errors.Is(err, os.ErrNotExist); {
	case err != nil && !missing:
		return "", err
	case state.Down && demand.Policy < StartIfExists:
		return "", &failure.Failure{Code: failure.ExitError, What: "the node of this machine is stopped",
			Next: "'blixard start VM' or 'blixard run IMAGE' starts it again; 'blixard serve' runs it in the foreground"}
	case missing && demand.Policy < StartAlways:
		if errors.Is(unix.Access(systemSocket, unix.W_OK), unix.EACCES) {
			return "", &failure.Failure{Code: failure.ExitError, What: "you may not use the cluster of this machine",
				Next: "ask root to add you to the group " + socket.Group}
		}
		return "", &failure.Failure{Code: failure.ExitError, What: "there is no cluster on this machine",
			Next: "'blixard run IMAGE' starts one; 'blixard login TOKEN' uses another cluster"}
	}
	return m.Node.Socket(), m.start(ctx, demand)
}

// AlreadyRunningError returns the error for flags of serve that a running node can't get.
func AlreadyRunningError(flags []string) error {
	list := strings.Join(flags, " ")
	return &failure.Failure{Code: failure.ExitConflict, What: list + " can't be applied", Why: "the node is already running",
		Next: "run 'blixard down' and repeat the command, or move " + list + " to the node's 'blixard serve'"}
}

func isListening(path string) bool {
	c, err := net.DialTimeout("unix", path, time.Second)
	if err == nil {
		c.Close()
	}
	return err == nil
}

// lock keeps other commands from starting or stopping the node until the file is closed.
func (m *Machine) lock(ctx context.Context) (*os.File, error) {
	if err := os.MkdirAll(m.Node.DataDir, 0o700); err != nil {
		return nil, err
	}
	for {
		f, err := tryLock(filepath.Join(m.Node.DataDir, "local.lock"))
		if !errors.Is(err, unix.EWOULDBLOCK) {
			return f, err
		}
		select {
		case <-ctx.Done():
			return nil, fmt.Errorf("another command starts or stops the local cluster: %w", context.Cause(ctx))
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// start starts the daemon, and the VMs that Down has stopped.
func (m *Machine) start(ctx context.Context, demand Demand) error {
	lock, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer lock.Close()
	var state machineState
	err = readJSON(m.stateFile(), &state)
	first := errors.Is(err, os.ErrNotExist)
	switch {
	case err != nil && !first:
		return err
	case demand.NoInit && (first || len(demand.Flags) > 0):
		state.Flags = demand.serveFlags()
	case first:
		state.Flags = []string{"--allow=process,nix", "--allow-input=any"}
	}
	if !isListening(m.Node.socketPath()) {
		m.Node.Flags = state.Flags
		if err := m.startDaemon(ctx); err != nil {
			return m.startError(err)
		}
	}
	if err := writeJSON(m.stateFile(), machineState{Flags: state.Flags}); err != nil {
		return err
	}
	if first && demand.NoInit {
		fmt.Fprintf(m.out.Messages, "Started a node on this machine. Its data are in %s.\n", m.Node.DataDir)
	} else if first {
		fmt.Fprintf(m.out.Messages, "Started a cluster on this machine. Its data are in %s, and 'blixard down' stops it.\n", m.Node.DataDir)
	}
	return m.restartVMs(ctx, state.VMs)
}

// startDaemon starts the daemon, and waits until it responds. A cluster of only this node must also
// be able to run VMs.
func (m *Machine) startDaemon(ctx context.Context) (err error) {
	m.out.Progress("starting the local cluster")
	defer m.out.Progress("")
	if usesSystemd() {
		err = startUnit(m.Node.Command().Args)
	} else {
		err = m.Node.Start()
	}
	if err != nil {
		return err
	}
	return poll(ctx, []*Node{m.Node}, func() error {
		c, err := m.Node.Status(ctx)
		if connect.CodeOf(err) == connect.CodePermissionDenied {
			return nil
		}
		if s := c.GetStatus(); isOnlyNode(c) && (!s.GetQuorum() || s.Nodes[0].GetStatus().GetPhase() != blixardv1.NodePhase_NODE_PHASE_READY) {
			return errors.New("the node can't run VMs yet")
		}
		return err
	})
}

// startError returns the error for a failed start, and prints the end of the daemon's log file.
func (m *Machine) startError(err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "the local cluster did not start", Why: err.Error(), Next: "see journalctl -u " + Unit}
	if !usesSystemd() {
		f.Next = "see " + m.Node.LogFile
		m.Node.printLogTail(m.out.Messages)
	}
	return f
}

// isOnlyNode reports whether the node that has answered is the only member of a cluster.
func isOnlyNode(c *blixardv1.Cluster) bool {
	nodes := c.GetStatus().GetNodes()
	return len(nodes) == 1 && nodes[0].GetName() == c.GetStatus().GetNode()
}

// restartVMs starts the VMs that 'blixard down' has stopped. A failed start is printed, and does not
// fail the command.
func (m *Machine) restartVMs(ctx context.Context, vms map[string]string) error {
	c := m.Node.Dial()
	defer c.Close()
	for name, uid := range vms {
		_, err := c.API.VM.StartVM(ctx, &blixardv1.StartVMRequest{Name: name, Uid: uid})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			fmt.Fprintf(m.out.Messages, "VM %s was not started again: %q\n", name, failure.AsFailure(err).What)
		}
	}
	return ctx.Err()
}

// Down stops the VMs and the daemon. The next start runs these VMs again.
func (m *Machine) Down(ctx context.Context) error {
	if !m.Exists() {
		return &failure.Failure{Code: failure.ExitConflict, What: "there is no local cluster to stop", Why: "'blixard run' has not started one on this machine",
			Next: "stop a node of another cluster with its 'blixard serve'"}
	}
	lock, err := m.lock(ctx)
	if err != nil {
		return err
	}
	defer lock.Close()
	var state machineState
	if err := readJSON(m.stateFile(), &state); err != nil {
		return err
	}
	if isListening(m.Node.socketPath()) {
		if err := m.stop(ctx, &state); err != nil {
			return err
		}
	}
	state.Down = true
	return errors.Join(writeJSON(m.stateFile(), state), m.Node.KillVMs()) // a killed daemon has left its VMs running
}

// stop shuts the VMs down, then ends the daemon.
func (m *Machine) stop(ctx context.Context, state *machineState) error {
	c := m.Node.Dial()
	defer c.Close()
	defer m.out.Progress("")
	self, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if connect.CodeOf(err) == connect.CodePermissionDenied && len(m.Node.RunningVMs()) == 0 {
		return m.stopDaemon(ctx)
	}
	if err != nil {
		return err
	}
	if !isOnlyNode(self) { // the VMs of other machines must continue
		if name := self.GetStatus().GetNode(); len(m.Node.RunningVMs()) > 0 {
			return &failure.Failure{Code: failure.ExitConflict, What: "the node " + name + " runs VMs of a cluster with other machines",
				Next: "blixard node drain --stop-local " + name}
		}
		return m.stopDaemon(ctx)
	}
	m.out.Progress("stopping the VMs")
	running, err := activeVMs(ctx, c)
	if err != nil {
		return err
	}
	if state.VMs == nil {
		state.VMs = map[string]string{}
	}
	for _, vm := range running {
		state.VMs[vm.GetName()] = vm.GetUid()
	}
	if err := writeJSON(m.stateFile(), state); err != nil { // before the first VM is stopped: this command can be killed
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
		m.out.Progress(fmt.Sprintf("stopping the VMs: %d of %d", i, len(running)))
		_, err := c.WaitVM(ctx, &blixardv1.WaitVMRequest{Name: vm.GetName(), Uid: vm.GetUid(), Revision: vm.GetRevision(),
			Condition: blixardv1.VMCondition_VM_CONDITION_STOPPED})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			errs = append(errs, err)
		}
	}
	m.out.Progress("stopping the local cluster")
	return errors.Join(errors.Join(errs...), m.stopDaemon(ctx))
}

// activeVMs returns the VMs that run, or will run without another command.
func activeVMs(ctx context.Context, c *client.Client) (list []*blixardv1.VM, err error) {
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

func (m *Machine) stopDaemon(ctx context.Context) error {
	if usesSystemd() {
		return stopUnit()
	}
	if err := m.Node.Attach(); err != nil {
		return err
	}
	return m.Node.Stop(ctx)
}
