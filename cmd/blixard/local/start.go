package local

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/cmd/blixard/packaging"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
)

// start starts the daemon, and the VMs that Down has stopped. The caller has the lock.
func (m *Machine) start(ctx context.Context, demand cmdclient.Demand) error {
	stoppedVMs := m.readState().VMs
	isFirstStart := !m.Exists() && !exists(m.databaseFile())

	// A machine that is meant to join a cluster must not get one of its own, only because 'blixard run' has started its node.
	if m.Config.InvitationFile != "" {
		demand.NoInit = true
	}

	if !m.IsRunning() {
		if err := m.startWithSettings(ctx, demand); err != nil {
			if isFirstStart && m.Service.isUsable() { // a service that has never worked must not keep restarting
				return errors.Join(err, m.Service.stopAndDisable(context.WithoutCancel(ctx)))
			}
			return err
		}
	}
	if err := writeJSON(m.stateFile(), machineState{Starting: len(stoppedVMs) > 0, VMs: stoppedVMs}); err != nil {
		return fmt.Errorf("record the start of the node: %w", err)
	}

	if isFirstStart {
		m.printFirstStart(demand)
	}
	m.printWarnings()

	if err := m.restartVMs(ctx, stoppedVMs); err != nil {
		return err
	}
	if len(stoppedVMs) == 0 {
		return nil
	}
	return writeJSON(m.stateFile(), machineState{})
}

func (m *Machine) printFirstStart(demand cmdclient.Demand) {
	if demand.NoInit {
		fmt.Fprintf(m.out.Messages, "Started a node on this machine. Its data are in %s.\n", m.Node.DataDir)
	} else {
		fmt.Fprintf(m.out.Messages, "Started a cluster on this machine. Its data are in %s, and 'blixard node stop' stops it.\n", m.Node.DataDir)
	}
}

// printWarnings prints the problems of a node that has started.
func (m *Machine) printWarnings() {
	if what, next := m.BootProblem(); what != "" && hasSystemd() {
		fmt.Fprintf(m.out.Messages, "Warning: %s: %s.\n", what, next)
	}

	program, _ := os.Executable() // installUnits reports the error
	serviceRunsProgram := m.Service.isUsable() && m.Service.isGenerated()
	if serviceRunsProgram && !isTrusted(program) {
		fmt.Fprintf(m.out.Messages, "Warning: root's service runs %s, which other users can replace: install the package instead.\n", program)
	}
}

// BootProblem returns why the node can't start with the machine, and the remedy. Both are empty if it can.
func (m *Machine) BootProblem() (what, next string) {
	const noService = "the node is not a service, so its VMs don't start at boot"
	if !hasSystemd() {
		return noService, "let your init system run 'blixard serve', and 'blixard node stop-vms' before a shutdown"
	}
	if m.Service == nil {
		configFile := filepath.Join(daemon.ConfigDir(), daemon.ConfigName)
		return noService, "leave HOME, BLIXARD_DATA_DIR and BLIXARD_RUN_DIR at their defaults, and set data_dir in " + configFile
	}

	if linger := m.Service.LingerCommand(); linger != "" {
		if m.Service.hasManager() {
			return "your VMs stop when you log out, and don't start at boot", "run '" + linger + "'"
		}
		return noService, "run '" + linger + "', and then 'blixard node restart'"
	}

	if !m.Service.isUsable() {
		return noService, "set services.blixard.enable on NixOS; a user's service needs libpam-systemd"
	}
	return "", ""
}

// startWithSettings stores the settings of the demand and of the caller's environment, and starts the daemon with them.
func (m *Machine) startWithSettings(ctx context.Context, demand cmdclient.Demand) error {
	if m.isDeclaredService() {
		return m.startDaemon(ctx)
	}

	stored, err := readSettings(m.SettingsFile)
	if err != nil {
		return err
	}
	maps.Copy(stored, m.allowSettings(demand))
	delete(stored, initVariable)

	next := stored.withCallers()
	if next[configVariable] == "" && m.ConfigFile != "" {
		m.Node.Flags = []string{"--config", m.ConfigFile}
	}
	if !demand.NoInit && !m.Exists() {
		next[initVariable] = "true"
	}

	// The service reads the file, and a plain process gets Env.
	if err := next.write(m.SettingsFile); err != nil {
		return err
	}
	m.Node.Env = next.environ()
	if err := m.startDaemon(ctx); err != nil {
		return errors.Join(err, stored.write(m.SettingsFile)) // the caller's variables may be the cause
	}

	delete(next, initVariable) // a node that has lost its database must not create another cluster
	return next.write(m.SettingsFile)
}

// allowSettings returns the values of --allow and --allow-input for a start, or nil if the stored ones remain.
func (m *Machine) allowSettings(demand cmdclient.Demand) settings {
	// A new node allows only what its user asks for, and nothing that is left from an earlier node.
	isNew := !exists(m.databaseFile())
	if isNew || demand.HasFlags() {
		return settingsOf(demand)
	}
	return nil
}

// startDaemon starts the daemon, as the service if possible, and waits until it is ready.
func (m *Machine) startDaemon(ctx context.Context) error {
	m.out.Progress("starting the local cluster")
	defer m.out.Progress("")

	if err := m.launchDaemon(ctx); err != nil {
		return m.startError(context.WithoutCancel(ctx), err)
	}
	if err := m.awaitReady(ctx); err != nil {
		return m.startError(context.WithoutCancel(ctx), err)
	}
	return nil
}

// launchDaemon starts the service, or else a plain process.
func (m *Machine) launchDaemon(ctx context.Context) error {
	if m.Service != nil {
		m.Service.tryLinger(ctx)
	}
	if !m.Service.isUsable() {
		return m.Node.Start()
	}

	err := m.Service.start(ctx, &m.Config)
	m.configure() // the service may have another run directory than this command
	return err
}

// awaitReady waits until the daemon responds. A cluster of only this node must also be able to run VMs.
func (m *Machine) awaitReady(ctx context.Context) error {
	return poll(ctx, []*Node{m.Node}, func() error {
		cluster, err := m.Node.Status(ctx)
		if isRefusedStatus(err) {
			return nil
		}
		if err != nil {
			return err
		}
		if isOnlyNode(cluster) && !canRunVMs(cluster) {
			return errors.New("the node can't run VMs yet")
		}
		return nil
	})
}

// isRefusedStatus reports whether a daemon has responded, but refuses to report its status.
func isRefusedStatus(err error) bool {
	return connect.CodeOf(err) == connect.CodePermissionDenied || apierr.IsBehind(err)
}

// isOnlyNode reports whether the node that has answered is the only member of a cluster.
func isOnlyNode(c *blixardv1.Cluster) bool {
	nodes := c.GetStatus().GetNodes()
	return len(nodes) == 1 && nodes[0].GetName() == c.GetStatus().GetNode()
}

// canRunVMs reports whether a cluster of one node can place a VM.
func canRunVMs(c *blixardv1.Cluster) bool {
	if !c.GetStatus().GetQuorum() || c.Status.ConfigurationPending {
		return false
	}
	node := c.GetStatus().GetNodes()[0].GetStatus()
	return node.GetPhase() == blixardv1.NodePhase_NODE_PHASE_READY && !lacksNetwork(node)
}

// startError returns the error for a failed start, and prints the end of the daemon's log.
func (m *Machine) startError(ctx context.Context, err error) error {
	f := &failure.Failure{Code: failure.ExitError, What: "the local cluster did not start", Why: err.Error()}
	if !m.Service.isUsable() {
		f.Next = "see " + m.Node.LogFile
		m.Node.printLogTail(m.out.Messages)
		return f
	}

	f.Next = "see " + m.Service.Command("journalctl", "-u "+packaging.DaemonUnit)
	if log, err := m.Service.run(ctx, "journalctl", "--quiet", "--lines=10", "--output=cat", "-u", packaging.DaemonUnit); err == nil {
		fmt.Fprintf(m.out.Messages, "--- the end of the log\n%s\n", log)
	}
	return f
}

// restartVMs starts the VMs that 'blixard node stop' has stopped. A failed start is printed, and does not
// fail the command.
func (m *Machine) restartVMs(ctx context.Context, uidByName map[string]string) error {
	c := m.Node.Dial()
	defer c.Close()

	order := cmdclient.NewStartOrder(ctx, c.API, slices.Sorted(maps.Keys(uidByName)))
	for _, name := range order.Names {
		_, err := c.API.VM.StartVM(ctx, &blixardv1.StartVMRequest{Name: name, Uid: uidByName[name]})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			fmt.Fprintf(m.out.Messages, "VM %s was not started again: %q\n", name, failure.AsFailure(err).What)
		}
	}
	return ctx.Err()
}
