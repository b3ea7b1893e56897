package executor

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/guest/agent"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// recordCause records why a Stop or a Kill ends the live instance.
func (v *vm) recordCause(action vmm.Action) {
	v.checkExit()
	if v.isAliveAs(action.Instance) && v.rec.NoteCause(action) {
		v.saveRecord()
	}
}

// stopGuest asks the guest to power off. An instance whose guest may not run here is killed instead.
func (v *vm) stopGuest(ctx context.Context, action vmm.Action) error {
	v.checkExit()
	if !v.alive {
		return nil
	}
	if err := v.checkInstance(action.Instance); err != nil {
		return err
	}

	if v.sending != nil {
		_ = v.cancelSend(action.Instance) // isMigrating shows the outcome
	}
	if v.isMigrating() {
		return v.killInstance(ctx, action.Instance) // the guest may not run here, so it cannot shut down
	}

	if err := v.commitRestore(); err != nil { // the guest will run to shut down
		return err
	}

	// A Stop is issued only once, so one that a suspension has swallowed is repeated after the thaw.
	if v.suspension.isSuspended() {
		v.postponedStop = &action
		return nil
	}
	begin := time.Now()
	err := v.requestPowerOff(ctx, action)
	if err != nil && v.suspension.overlaps(begin) {
		v.postponedStop = &action
		return nil
	}
	return err
}

// repeatPostponedStop executes the Stop that a suspension has postponed, if there is one.
func (v *vm) repeatPostponedStop() {
	action := v.postponedStop
	if action == nil {
		return
	}
	v.postponedStop = nil
	v.h.warnIfError("failed to stop a VM after its suspension", v.stopGuest(v.h.ctx, *action))
	v.sendReport() // stopGuest may have found the exit
}

// requestPowerOff passes a Stop to the agent, and presses the power button.
func (v *vm) requestPowerOff(ctx context.Context, action vmm.Action) error {
	if v.paused {
		defer v.stopProgram(ctx, action) // the agent responds only after the button has resumed the guest
	} else {
		v.stopProgram(ctx, action)
	}

	pressButton := func(ctx context.Context, conn *shimclient.Shim) error { return v.monitor.RequestStop(ctx, conn) }
	if err := v.withShim(ctx, pressButton); err != nil {
		return err
	}
	if v.paused { // the guest was resumed, and may ignore the button
		v.paused = false
		v.sendReport()
	}
	return nil
}

// stopProgramTimeout limits how long a guest can block the actions of its VM.
const stopProgramTimeout = 5 * time.Second

// stopProgram passes the grace period of a Stop to the agent, which otherwise uses that of its start.
func (v *vm) stopProgram(ctx context.Context, action vmm.Action) {
	if action.StopRequest == nil || !bootspec.HasPrograms(action.Assignment.GetSpec().GetBoot()) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, stopProgramTimeout)
	defer cancel()
	grace := time.Duration(action.StopRequest.GetStopGraceMs()) * time.Millisecond
	stopMain := func(client *agent.Client) error { return client.StopMain(ctx, grace) }
	if err := v.h.agents.WithConn(ctx, v.paths.Run, stopMain); err != nil {
		v.h.cfg.Log.Debug("the agent has not confirmed a stop", "vm", action.Instance, "err", err) // the power button follows
	}
}

// exitTimeout is how long the kernel may take to tear down a killed VM.
const exitTimeout = 5 * time.Second

// killInstance asks the shim to kill the instance. If that fails, it kills all processes directly,
// including the shim.
func (v *vm) killInstance(ctx context.Context, instance shim.Instance) error {
	v.checkExit()
	if !v.alive {
		return nil
	}
	if err := v.checkInstance(instance); err != nil {
		return err
	}

	err := v.withShim(ctx, func(ctx context.Context, conn *shimclient.Shim) error {
		return conn.Kill(ctx, syscall.SIGKILL)
	})
	if err == nil && v.waitForExit(driver.RequestTimeout) {
		return nil
	}

	// A killed shim records no exit, so readExit needs the flag.
	v.killed = true
	cause := errors.Join(shimclient.Sweep(v.paths.Run), v.killStrays())
	if v.waitForExit(exitTimeout) {
		return nil
	}

	cause = cmp.Or(cause, v.findTraces().StateLock, errors.New("the kernel has not ended it"))
	return fmt.Errorf("%v has not ended after SIGKILL: %w", instance, cause)
}

// waitForExit reports whether all processes of the instance end within the timeout.
func (v *vm) waitForExit(timeout time.Duration) bool {
	deadline := time.Now().Add(timeout)
	for time.Now().Before(deadline) {
		v.checkExit()
		if !v.alive {
			return true
		}
		time.Sleep(5 * time.Millisecond)
	}
	return false
}
