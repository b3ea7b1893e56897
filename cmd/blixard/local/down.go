package local

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/cmdclient"
	"github.com/blixard/blixard/cmd/blixard/failure"
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/client"
)

// Down stops the daemon, and the VMs unless keepVMs is set. The next start runs these VMs again.
func (m *Machine) Down(ctx context.Context, keepVMs bool) error {
	lock, err := m.lockExisting(ctx, "stop", "run 'blixard node stop-vms' with its flags to stop its VMs, and then send it SIGTERM")
	if err != nil {
		return err
	}
	defer lock.Close()

	// Only a daemon can shut guests down.
	needsDaemon := !keepVMs && !m.IsRunning()
	if needsDaemon && m.Node.hasRunningVMs() {
		if err := m.start(ctx, cmdclient.Demand{NoInit: true}); err != nil {
			return err
		}
	}

	state := m.readState()
	state.Starting = false
	if !keepVMs && m.IsRunning() {
		err = m.stopVMsAndDaemon(ctx, &state)
	} else {
		err = m.stopDaemon(ctx)
	}
	if err != nil {
		return err
	}

	// The daemon has ended, so each remaining step is taken even if another one fails.
	state.Down = true
	disableErr := m.Service.disable(ctx)
	stateErr := writeJSON(m.stateFile(), state)
	var processesErr error
	if !keepVMs {
		// A daemon that is only stopped leaves its router, and VMs may not have stopped in time.
		processesErr = m.Node.endProcesses(ctx)
	}
	return errors.Join(disableErr, stateErr, processesErr)
}

// stopVMsAndDaemon shuts the VMs down and adds them to state, and then ends the daemon.
func (m *Machine) stopVMsAndDaemon(ctx context.Context, state *machineState) error {
	c := m.Node.Dial()
	defer c.Close()
	defer m.out.Progress("")

	cluster, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if isRefusedStatus(err) && !m.Node.hasRunningVMs() {
		return m.stopDaemon(ctx)
	}
	if err != nil {
		return err
	}

	// The VMs of a cluster with other machines must continue.
	if !isOnlyNode(cluster) {
		if m.Node.hasRunningVMs() {
			return drainFirstError(cluster)
		}
		return m.stopDaemon(ctx)
	}

	m.out.Progress("stopping the VMs")
	vms, err := activeVMs(ctx, c)
	if err != nil {
		return err
	}

	// The VMs are recorded before the first one is stopped, because this command can be killed.
	if state.VMs == nil {
		state.VMs = map[string]string{}
	}
	for _, vm := range vms {
		if !vm.GetSpec().GetOneOff() { // a start would repeat its work
			state.VMs[vm.GetName()] = vm.GetUid()
		}
	}
	if err := writeJSON(m.stateFile(), state); err != nil {
		return fmt.Errorf("record the VMs to start again: %w", err)
	}

	vmsErr := m.stopVMs(ctx, c, vms)
	m.out.Progress("stopping the local cluster")
	daemonErr := m.stopDaemon(ctx)
	return errors.Join(vmsErr, daemonErr)
}

// drainFirstError returns the error for a node that runs VMs, and is not the only one of its cluster.
func drainFirstError(cluster *blixardv1.Cluster) error {
	name := cluster.GetStatus().GetNode()
	next := "blixard node drain --stop-local " + name
	if !cluster.GetStatus().GetQuorum() {
		next = "no VM can move without a quorum, but 'blixard node stop --keep-vms' stops only the daemon"
	}
	return &failure.Failure{Code: failure.ExitConflict, What: "the node " + name + " runs VMs of a cluster with other machines", Next: next}
}

// stopVMs requests the stop of all VMs, and then waits for each. A VM that was deleted meanwhile is not an error.
func (m *Machine) stopVMs(ctx context.Context, c *client.Client, vms []*blixardv1.VM) error {
	var errs []error
	for _, vm := range vms {
		stopped, err := c.API.VM.StopVM(ctx, &blixardv1.StopVMRequest{Name: vm.GetName(), Uid: vm.GetUid()})
		if err == nil {
			vm.Revision = stopped.GetRevision()
		} else if connect.CodeOf(err) != connect.CodeNotFound {
			errs = append(errs, err)
		}
	}

	for i, vm := range vms {
		m.out.Progress(fmt.Sprintf("stopping the VMs: %d of %d", i, len(vms)))
		_, err := c.WaitVM(ctx, &blixardv1.WaitVMRequest{
			Name:      vm.GetName(),
			Uid:       vm.GetUid(),
			Revision:  vm.GetRevision(),
			Condition: blixardv1.VMCondition_VM_CONDITION_STOPPED,
		})
		if err != nil && connect.CodeOf(err) != connect.CodeNotFound {
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}

// activeVMs returns the VMs that run, or will run without another command.
func activeVMs(ctx context.Context, c *client.Client) ([]*blixardv1.VM, error) {
	var active []*blixardv1.VM
	pageToken := ""
	for {
		page, err := c.API.VM.ListVMs(ctx, &blixardv1.ListVMsRequest{PageToken: pageToken})
		if err != nil {
			return nil, err
		}
		for _, vm := range page.GetVms() {
			if isActive(vm) {
				active = append(active, vm)
			}
		}

		pageToken = page.GetNextPageToken()
		if pageToken == "" {
			return active, nil
		}
	}
}

func isActive(vm *blixardv1.VM) bool {
	desired := vm.GetDesiredState()
	isWanted := desired == blixardv1.DesiredState_DESIRED_STATE_RUNNING || desired == blixardv1.DesiredState_DESIRED_STATE_PAUSED

	phase := vm.GetStatus().GetPhase()
	hasEnded := phase == blixardv1.VMPhase_VM_PHASE_STOPPED || phase == blixardv1.VMPhase_VM_PHASE_FAILED
	return isWanted && !hasEnded
}

// stopDaemon ends the daemon, whether it is the service or a plain process.
func (m *Machine) stopDaemon(ctx context.Context) error {
	if err := m.Service.stop(ctx); err != nil {
		return err
	}

	if m.IsRunning() {
		attachErr := m.Node.Attach()
		stopErr := m.Node.Stop(ctx) // needs no Attach if this command has started the daemon
		if err := errors.Join(attachErr, stopErr); err != nil {
			return err
		}
	}
	return m.awaitUnlockedDatabase(ctx)
}

// awaitUnlockedDatabase waits until no daemon uses the data directory. A daemon closes its socket before its database.
func (m *Machine) awaitUnlockedDatabase(ctx context.Context) error {
	if !exists(m.databaseFile()) {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, exitTimeout)
	defer cancel()
	err := poll(ctx, nil, func() error { return probeLock(m.databaseFile()) })
	if err != nil {
		return &failure.Failure{
			Code: failure.ExitError,
			What: "the daemon was not stopped",
			Why:  "a process uses " + m.Node.DataDir + ", but does not listen on " + m.Node.socketPath(),
			Next: "end the process that 'fuser " + advice.Word(m.databaseFile()) + "' shows, and repeat the command",
		}
	}
	return nil
}

// exitTimeout is how long a daemon that was asked to stop may need to exit.
const exitTimeout = 15 * time.Second
