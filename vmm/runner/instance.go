package runner

import (
	"context"
	"errors"
	"fmt"
	"time"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/runner/migrate"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/console"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// This file spawns an instance, monitors it and records its exit.

const (
	spawnTimeout = 30 * time.Second // for a shim to start
	exitTimeout  = 5 * time.Second  // for the kernel to tear down a killed VM
)

// spawnShim starts the shim and monitors the instance. After an error, the instance counts as alive
// unless it certainly cannot run.
func (v *vm) spawnShim(ctx context.Context, a vmm.Action, c driver.Command) error {
	if err := console.Mark(v.paths.Console, a.Instance.Attempt); err != nil {
		return v.failStart(vocab.StartFailed, err)
	}
	if err := v.rec.expectBoot(v.paths); err != nil {
		v.releaseResources()
		return v.failStart(vocab.StartFailed, err)
	}
	if err := v.grantFileAccess(a, c); err != nil {
		v.releaseResources()
		return v.failStart(vocab.StartFailed, err)
	}
	if v.rec.User != nil && !c.Jailed {
		c.User = v.h.withAccess(*v.rec.User, c.Argv[0], v.rec.Plugs > 0)
	}
	if err := v.dirWithUser().CreatePipes(c); err != nil {
		v.releaseResources()
		return v.failStart(vocab.StartFailed, err)
	}
	cgroup, err := v.prepareCgroup(a)
	if err != nil {
		v.releaseResources()
		return v.failStart(vocab.StartFailed, err)
	}
	ctx, cancel := context.WithTimeout(ctx, spawnTimeout)
	defer cancel()
	start := shim.Start{
		Instance: a.Instance, Host: a.Host, Page: v.rec.Lease.Page,
		Argv: c.Argv, Env: c.Env, Dir: c.Dir, Stdin: c.Stdin, Console: c.Output, Logs: c.Logs,
		PIDNamespace: c.PIDNamespace, User: c.User, Steps: c.Steps, Cgroup: cgroup, Inherit: c.Inherit,
		Locks: v.dirsToLock(),
	}
	s, err := v.spawnUnlessAbandoned(a, func() (*shimclient.Shim, error) { return v.h.cfg.Spawner.Spawn(ctx, v.paths.Run, start) })
	if err == nil {
		v.attachShim(s)
		return nil
	}
	if v.h.ctx.Err() != nil {
		return err // the host is closing: the next daemon checks the instance
	}
	dead := shimclient.Dead(v.paths.Run)
	if dead {
		v.cancelStart()
		dead = !v.alive
	}
	if dead {
		v.releaseResources()
	}
	if !dead { // it may run after all
		v.alive = true
		v.ready = false
		v.paused = false
		v.ensureWatched()
		return fmt.Errorf("start: %w", err)
	}
	switch {
	case errors.Is(err, shimclient.ErrLapsed):
		return v.failStart(vocab.Lapsed, err)
	case errors.Is(err, shimclient.ErrExec):
		return v.failStart(vocab.BootFailed, err)
	}
	return v.failStart(vocab.StartFailed, err)
}

// attachShim marks the instance of a new shim as alive, and monitors it.
func (v *vm) attachShim(s *shimclient.Shim) {
	v.shim = s
	v.alive = true
	v.ready = false
	v.paused = false
	v.rec.Exit = nil
	v.watchInstance()
}

// ensureWatched monitors a live instance that is not monitored yet, such as one from an earlier
// daemon.
func (v *vm) ensureWatched() {
	if v.alive && v.unwatch == nil {
		v.watchInstance()
	}
}

// watchInstance opens a session, and feeds guest state changes and the instance's exit into the VM's
// queue.
func (v *vm) watchInstance() {
	attempt := v.rec.Instance
	v.sessionID++ // a failed start from a template reuses its attempt number, so the number can't identify the session
	watched := v.sessionID
	v.session = v.h.driverOf(v.rec).OpenSession(v.paths, func(s driver.State) {
		v.q.push(func() {
			if v.alive && v.rec.Instance == attempt && v.sessionID == watched {
				v.onGuestState(s)
			}
		})
	})
	if m, ok := v.session.(migrate.Migrator); ok && (v.recordLost || v.rec.Offered != 0 || v.rec.HandedOver != 0) {
		m.ForbidResume()
	}
	if s, ok := v.session.(driver.DiskCounter); ok {
		v.setDiskStats(s.DiskCounters)
	}
	ctx, cancel := context.WithCancel(v.h.ctx)
	v.unwatch = cancel
	v.bootWatcher = v.watchBoot(ctx)
	exited, noteExit := context.WithCancel(ctx)
	s := v.shim
	v.exited = exited
	v.h.workers.Go(func() {
		defer noteExit()
		if s != nil {
			_, _ = s.Wait(ctx) // checkExit reads the exit, in the queue
		}
		for pause := time.Millisecond; !shimclient.Dead(v.paths.Run); pause = min(2*pause, 200*time.Millisecond) {
			select {
			case <-ctx.Done():
				return
			case <-time.After(pause):
			}
		}
		v.q.push(func() {
			if !v.alive || v.rec.Instance != attempt {
				return
			}
			v.checkExit()
			if !v.alive {
				v.sendReport()
			}
		})
	})
}

// onGuestState handles a state that the hypervisor reported for a live guest.
func (v *vm) onGuestState(s driver.State) {
	if !v.ready && v.shim != nil && v.rec.Nix == nil && v.rec.Hypervisor != blixardv1.Hypervisor_HYPERVISOR_PROCESS {
		v.h.warnIfError("the kernel arguments of a VM stay visible in ps", eraseKernelArgs(v.shim.Hello().VM))
	}
	if !v.ready {
		v.recordRunnerFiles()
	}

	switch {
	case !v.alive:
	case v.rec.Incoming:
		v.onIncomingState(s)
	case s == driver.Waiting, v.rec.Loading:
	case s == driver.Paused && !v.ready && v.template != nil: // reported while the template was loaded
	case v.rec.HandedOver != 0:
	case s == driver.MigratedOut && v.rec.Offered != 0:
		v.recordHandover(v.rec.Offered)
	case v.rec.Offered != 0 && v.sending == nil: // an earlier daemon began a switchover that did not complete
		v.clearOffer()
		if m, ok := v.session.(migrate.Migrator); ok {
			m.EndSend(true)
		}
		v.onGuestState(s)
	case !v.ready || v.paused != (s != driver.Running) || v.diskFull != (s == driver.OutOfSpace):
		v.diskFull = s == driver.OutOfSpace
		v.reportBootTime()
		wasPaused := v.paused
		v.ready = true
		v.paused = s != driver.Running
		if !v.paused {
			if wasPaused {
				v.resyncAfterPause()
			}
			v.resyncGuest()
			v.deliverSecrets()
		}
		v.sendReport()
	}
}

// reportBootTime calls Config.Booted, once per start.
func (v *vm) reportBootTime() {
	if !v.startedAt.IsZero() && v.h.cfg.Booted != nil {
		v.h.cfg.Booted(v.rec.Hypervisor, time.Since(v.startedAt))
	}
	v.startedAt = time.Time{}
}

// setDiskStats sets the function with which Usage reads the guest's disk counters.
func (v *vm) setDiskStats(disks func(context.Context) (read, written uint64, err error)) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.diskStats = disks
}

// checkExit checks whether a live instance has exited. If so, it records the exit and releases the
// instance's resources.
func (v *vm) checkExit() {
	if !v.alive || !shimclient.Dead(v.paths.Run) {
		return
	}
	v.rec.Exit, v.rec.NeverRan = v.readExit(), v.rec.NeverRan && !v.ready
	v.rec.Next = nil
	v.rec.Offered = 0
	v.rec.Boot = ""
	v.rec.setBoot(v.bootWatcher.readNewest(v.h.ctx)) // a short job ends between two polls
	v.stopWatching()
	v.alive = false
	v.ready = false
	v.paused = false
	v.saveRecord()
	v.releaseResources()
	v.h.cfg.Log.Info("a VM has ended", "vm", v.rec.Instance, "exit", v.rec.Exit)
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
	v.setDiskStats(nil)
	if v.session != nil {
		v.session.Close()
		v.session = nil
	}
	if v.shim != nil {
		v.shim.Close()
		v.shim = nil
	}
}

// readExit returns how an instance ended, or nil if that is unknown.
func (v *vm) readExit() *vmm.Exit {
	_, st, err := shimclient.Adopt(v.paths.Run)
	if err != nil {
		v.h.cfg.Log.Warn("failed to read how a VM has ended", "vm", v.rec.Instance, "err", err)
		return nil
	}
	switch {
	case st.Fate == shimclient.Ended && st.Exit.Instance == v.rec.Instance:
		s := v.session
		if s == nil { // the instance exited while no daemon was running
			s = v.h.driverOf(v.rec).OpenSession(v.paths, func(driver.State) {})
			defer s.Close()
		}
		e := translateExit(*st.Exit, s, v.ready || st.Shim != nil && v.session == nil)
		if e.Reason == vocab.Crashed && v.wasOOMKilled() {
			e.Reason = vocab.Starved
			e.Message = oomMessage
		}
		if v.rec.Incoming && e.Reason != vocab.Killed && e.Reason != vocab.Lapsed {
			e = &vmm.Exit{Code: 1, Reason: vocab.NotArrived, Message: "the guest has not arrived: " + e.Message}
		}
		if v.rec.Loading && !isEndedByHost(e) {
			e = interruptedExit
		}
		return e
	case v.killed:
		return &vmm.Exit{Code: 137, Reason: vocab.Killed, Message: "the VM was killed together with its shim, which did not respond"}
	case st.Shim != nil && st.Shim.Page != "" && isPageExpired(st.Shim.Page):
		return &vmm.Exit{Code: 137, Reason: vocab.Lapsed, Message: "the lease of its host expired, so it was ended and can run elsewhere"}
	}
	return nil
}

// withShim calls f with a connection to the shim, and reconnects once if the connection is broken.
func (v *vm) withShim(ctx context.Context, f func(context.Context, *shimclient.Shim) error) error {
	for again := false; ; again = true {
		if v.shim == nil {
			s, st, err := shimclient.Adopt(v.paths.Run)
			if err != nil {
				return err
			}
			if s == nil {
				return fmt.Errorf("the shim does not respond (%s)", st.Fate)
			}
			v.shim = s
		}
		ctx, cancel := context.WithTimeout(ctx, driver.RequestTimeout)
		err := f(ctx, v.shim)
		cancel()
		if !errors.Is(err, shimclient.ErrGone) || again {
			return err
		}
		v.shim.Close()
		v.shim = nil
	}
}

// releaseResources releases the volumes, disk ownership and taps of an instance that has no process.
// For a Nix VM, it also runs the booted runner's teardown scripts, which are idempotent.
func (v *vm) releaseResources() {
	v.h.warnIfError("failed to record the shares and images of a VM", v.recordRunnerPaths(false))
	v.h.warnIfError("failed to remove the links to the images of a VM", v.unlinkImages())
	v.h.warnIfError("failed to put back the disks from before a restore", v.resolveRestore())
	if v.h.volumes.Release(v.uid) {
		v.h.volumeQueue.push(v.h.volumes.ApplyPending)
	}
	v.reclaimDisks()
	if v.rec != nil {
		if err := v.detachNetworks(v.rec.Plugs > 0); err != nil {
			v.h.cfg.Log.Warn("failed to detach a VM from its networks; trying again when it is started or removed", "vm", v.rec.Instance, "err", err)
		}
	}
	if v.rec == nil || v.rec.Nix == nil || !v.rec.Nix.Up {
		return
	}
	microvm.Teardown(v.h.ctx, v.h.cfg.Log.With("vm", v.rec.Instance), v.paths, v.rec.Nix.Booted)
	if v.h.ctx.Err() != nil {
		return // interrupted: the next daemon repeats the teardown
	}
	n := *v.rec.Nix
	n.Up = false
	v.rec.Nix = &n
	v.saveRecord()
}
