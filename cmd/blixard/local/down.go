package local

import (
	"context"
	"errors"
	"fmt"
	"time"

	"connectrpc.com/connect"

	"github.com/blixard/blixard/cmd/blixard/cli/session"
	"github.com/blixard/blixard/cmd/blixard/daemon"
	"github.com/blixard/blixard/cmd/blixard/failure"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/apierr"
	"github.com/blixard/blixard/rpc/client"
	"github.com/blixard/blixard/vmm/network/router"
)

// Down stops the daemon, and the VMs unless keepVMs is set. The next start runs these VMs again.
func (m *Machine) Down(ctx context.Context, keepVMs bool) error {
	lock, err := m.lockExisting(ctx, "stop")
	if err != nil {
		return err
	}
	defer lock.Close()
	if !keepVMs && !m.IsRunning() && len(m.Node.RunningVMs()) > 0 { // only a daemon can shut guests down
		if err := m.start(ctx, session.Demand{NoInit: true}); err != nil {
			return err
		}
	}
	state := m.readState()
	state.Starting = false
	if !keepVMs && m.IsRunning() {
		err = m.stop(ctx, &state)
	} else {
		err = m.stopDaemon(ctx)
	}
	if err != nil {
		return err
	}
	state.Down = true
	if err = errors.Join(m.Service.disable(ctx), writeJSON(m.stateFile(), state)); keepVMs {
		return err
	}
	// A daemon that is only stopped leaves its router, and VMs may not have stopped in time.
	return errors.Join(err, m.Node.KillVMs(), daemon.EndRouters(ctx, m.Node.RunDir, router.Leave))
}

// stop shuts the VMs down, then ends the daemon.
func (m *Machine) stop(ctx context.Context, state *machineState) error {
	c := m.Node.Dial()
	defer c.Close()
	defer m.out.Progress("")
	self, err := c.API.Cluster.GetCluster(ctx, &blixardv1.GetClusterRequest{})
	if (connect.CodeOf(err) == connect.CodePermissionDenied || apierr.IsBehind(err)) && len(m.Node.RunningVMs()) == 0 {
		return m.stopDaemon(ctx)
	}
	if err != nil {
		return err
	}
	if !isOnlyNode(self) { // the VMs of other machines must continue
		if name := self.GetStatus().GetNode(); len(m.Node.RunningVMs()) > 0 {
			next := "blixard node drain --stop-local " + name
			if !self.GetStatus().GetQuorum() {
				next = "no VM can move without a quorum, but 'blixard down --keep-vms' stops only the daemon"
			}
			return &failure.Failure{Code: failure.ExitConflict, What: "the node " + name + " runs VMs of a cluster with other machines", Next: next}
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
			phase := vm.GetStatus().GetPhase()
			wanted := vm.GetDesiredState()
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

// stopDaemon ends the daemon, whether it is the service or a plain process.
func (m *Machine) stopDaemon(ctx context.Context) error {
	if err := m.Service.stop(ctx); err != nil {
		return err
	}
	if m.IsRunning() {
		if err := errors.Join(m.Node.Attach(), m.Node.Stop(ctx)); err != nil {
			return err
		}
	}
	if !exists(m.databaseFile()) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, exitTimeout)
	defer cancel()
	if poll(ctx, nil, func() error {
		f, err := tryLock(m.databaseFile())
		if err == nil {
			f.Close()
		}
		return err
	}) != nil {
		return &failure.Failure{Code: failure.ExitError, What: "the daemon was not stopped",
			Why:  "a process uses " + m.Node.DataDir + ", but does not listen on " + m.Node.socketPath(),
			Next: "end the process that 'fuser " + m.databaseFile() + "' shows, and repeat the command"}
	}
	return nil
}

// exitTimeout is how long a daemon that has closed its socket may need to exit.
const exitTimeout = 15 * time.Second
