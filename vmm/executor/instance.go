package executor

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/blixard/blixard/vmm/ctxtime"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/executor/migrate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// This file monitors a live instance. Its start is in start.go, and its end in exit.go.

// isAliveAs reports whether the VM's live instance is the given one.
func (v *vm) isAliveAs(instance shim.Instance) bool { return v.alive && v.rec.Instance == instance }

// ensureWatched monitors a live instance that is not monitored yet, such as one from an earlier
// daemon.
func (v *vm) ensureWatched() {
	if v.alive && v.unwatch == nil {
		v.watchInstance()
	}
}

// watchInstance opens a monitor connection, and feeds guest state changes and the instance's exit into the VM's
// queue.
func (v *vm) watchInstance() {
	v.openMonitor()

	ctx, cancel := context.WithCancel(v.h.ctx)
	v.unwatch = cancel
	v.bootWatcher = v.watchBoot(ctx)
	v.watchExit(ctx)
	v.watchMemory(ctx)
	v.watchSuspension(ctx)
	v.h.workers.Go(func() { v.watchSockets(ctx) })
	v.followContainers()
	v.continueSwitch()
	if v.ready { // an adopted guest that is suspended: see adoptSuspension
		v.awaitAgent()
	}
}

// openMonitor connects to the hypervisor, whose states then arrive at onGuestState.
func (v *vm) openMonitor() {
	// A failed start from a template reuses its attempt number, so the instance alone can't identify the monitor connection.
	v.monitorID++
	monitorID := v.monitorID
	instance := v.rec.Instance
	v.monitor = v.h.driverOf(v.rec).OpenMonitor(v.paths, func(state driver.State) {
		v.q.push(func() {
			if v.isAliveAs(instance) && v.monitorID == monitorID {
				v.trackReservation() // watchMemory may have missed the fork of the hypervisor
				v.onGuestState(state)
			}
		})
	})

	// A guest that runs on another host must not be resumed here.
	if origin, ok := v.monitor.(migrate.Origin); ok && v.rec.MayHaveLeft() {
		origin.ForbidResume()
	}
	if counter, ok := v.monitor.(driver.DiskCounter); ok {
		v.setDiskStats(counter.DiskCounters)
	}
}

// watchExit records and reports the exit of the instance, unless ctx ends first.
func (v *vm) watchExit(ctx context.Context) {
	instance := v.rec.Instance
	reportExit := func() {
		if !v.isAliveAs(instance) {
			return
		}
		v.checkExit()
		if !v.alive {
			v.sendReport()
		}
	}

	exited, noteExit := context.WithCancel(ctx)
	v.exited = exited
	conn := v.shim
	v.h.workers.Go(func() {
		defer noteExit()
		if v.awaitDead(ctx, conn) {
			v.q.push(reportExit)
		}
	})
}

// awaitDead reports whether all processes of the instance end before ctx does. conn may be nil. Any goroutine may call it.
func (v *vm) awaitDead(ctx context.Context, conn *shimclient.Shim) bool {
	if conn != nil {
		_, _ = conn.Wait(ctx) // checkExit reads the exit, in the queue
	}

	// Processes may outlast the connection to the shim.
	for delay := time.Millisecond; v.findTraces().MayHaveProcess(); delay = min(2*delay, 200*time.Millisecond) {
		if !ctxtime.Sleep(ctx, delay) {
			return false
		}
	}
	return true
}

// onGuestState handles a state that the hypervisor reported for a live guest.
func (v *vm) onGuestState(state driver.State) {
	if v.startedAt.IsZero() { // otherwise the start has just recorded them
		v.h.warnIfError("failed to record the file systems of a VM's shares", v.learnLocations())
	}
	if !v.ready {
		v.hideKernelArgs()
		v.recordRunnerFiles()
	}
	if !v.alive { // recordRunnerFiles has killed the instance
		return
	}

	if v.rec.Incoming {
		v.onIncomingState(state)
		return
	}
	if v.isLoadingState(state) || v.rec.HandedOver != 0 {
		return
	}

	switch v.rec.ResolveOffer(state == driver.MigratedOut, v.sending != nil) {
	case vmrecord.Left:
		v.recordHandover(v.rec.Offered)
		return
	case vmrecord.Stayed:
		v.withdrawOffer()
		if origin, ok := v.monitor.(migrate.Origin); ok {
			const guestStays = true
			origin.EndSend(guestStays)
		}
	case vmrecord.Undecided:
	}
	v.applyGuestState(state)
}

// isLoadingState reports whether a state is that of a hypervisor that waits for saved memory, or loads it.
func (v *vm) isLoadingState(state driver.State) bool {
	if state == driver.Waiting || v.rec.Loading {
		return true
	}

	// The start blocks the queue, so a pause during the load of a template arrives after Loading was cleared.
	return state == driver.Paused && !v.ready && v.template != nil
}

// applyGuestState reports a guest that has become ready, was paused or was resumed.
func (v *vm) applyGuestState(state driver.State) {
	isPaused := state != driver.Running
	isDiskFull := state == driver.OutOfSpace
	isUnchanged := v.ready && v.paused == isPaused && v.diskFull == isDiskFull
	if isUnchanged {
		return
	}

	if !v.ready {
		v.awaitAgent()
	}
	v.reportBootTime()
	wasPaused := v.paused
	v.ready = true
	v.paused = isPaused
	v.diskFull = isDiskFull

	if !isPaused {
		if wasPaused {
			v.resyncAfterPause()
		}
		v.resyncGuest()
		v.deliverSecrets()
	}
	v.sendReport()
}

// reportBootTime calls Config.Booted, once per start.
func (v *vm) reportBootTime() {
	if !v.startedAt.IsZero() && v.h.cfg.Booted != nil {
		v.h.cfg.Booted(v.rec.Hypervisor, time.Since(v.startedAt))
	}
	v.startedAt = time.Time{}
}

// setDiskStats sets the function with which Usage reads the guest's disk counters.
func (v *vm) setDiskStats(read diskStatsFunc) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.diskStats = read
}

// stopWatching closes the connections to an instance, without affecting the instance.
func (v *vm) stopWatching() {
	if v.unwatch != nil {
		v.unwatch()
		v.unwatch = nil
	}
	if v.stopDelivery != nil {
		v.stopDelivery()
		v.stopDelivery = nil
	}

	v.unfollowContainers()
	v.setDiskStats(nil)
	if v.monitor != nil {
		v.monitor.Close()
		v.monitor = nil
	}
	v.disconnectShim()
}

func (v *vm) disconnectShim() {
	if v.shim != nil {
		_ = v.shim.Close() // each request has had its response or its timeout
		v.shim = nil
	}
}

// withShim calls request with a connection to the shim, and reconnects once if the connection is broken.
func (v *vm) withShim(ctx context.Context, request func(context.Context, *shimclient.Shim) error) error {
	for isRetry := false; ; isRetry = true {
		if err := v.connectShim(); err != nil {
			return err
		}

		err := withRequestTimeout(ctx, func(ctx context.Context) error { return request(ctx, v.shim) })
		if isRetry || !errors.Is(err, shimclient.ErrGone) {
			return err
		}
		v.disconnectShim()
	}
}

// connectShim sets v.shim, unless it is set.
func (v *vm) connectShim() error {
	if v.shim != nil {
		return nil
	}

	conn, state, err := shimclient.Adopt(v.paths.Run)
	if err != nil {
		return err
	}
	if conn == nil {
		return fmt.Errorf("the shim does not respond (%s)", state.Fate)
	}
	v.shim = conn
	return nil
}
