package executor

import (
	"fmt"
	"syscall"

	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/microvm"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/shimclient"
)

// signalExitCode returns the exit code of a process that a signal has ended, as a shell reports it.
func signalExitCode(signal syscall.Signal) int32 { return 128 + int32(signal) }

// killedExitCode is the signalExitCode of SIGKILL.
const killedExitCode = 128 + int32(syscall.SIGKILL)

// recordExit records the exit of a live instance whose processes have ended, and releases its resources. Only
// settleProcesses calls it.
func (v *vm) recordExit() {
	v.rec.NoteEnd(v.readExit(), v.ready)
	v.noteProgramExit()
	v.rec.setBoot(v.bootWatcher.readNewest(v.h.ctx)) // a short job ends between two polls

	v.stopWatching()
	v.alive = false
	v.ready = false
	v.paused = false

	v.h.setLacksCgroup(v.uid, false)
	v.saveRecord()
	v.releaseResources()
	v.logExit()
}

// logExit logs the end of the newest instance, with the cause if that is known.
func (v *vm) logExit() {
	attributes := []any{"vm", v.rec.Instance, "name", v.rec.Name}
	if exit := v.rec.Exit; exit != nil {
		attributes = append(attributes, "code", exit.Code, "reason", exit.Reason, "message", exit.Message)
	}
	v.h.cfg.Log.Info("a VM has ended", attributes...)
}

// readExit returns how an instance ended, or nil if that is unknown.
func (v *vm) readExit() *vmm.Exit {
	_, state, err := shimclient.Adopt(v.paths.Run)
	if err != nil {
		v.h.cfg.Log.Warn("failed to read how a VM has ended", "vm", v.rec.Instance, "err", err)
		return nil
	}
	if state.Fate == shimclient.Ended && state.Exit.Instance == v.rec.Instance {
		return v.interpretExit(state)
	}

	// The shim has recorded no exit, as when the executor or the end of the lease kills it.
	if v.killed {
		return &vmm.Exit{
			Code:    killedExitCode,
			Reason:  vocab.Killed,
			Message: "the VM was killed together with its shim, which did not respond",
		}
	}
	hadLease := state.Shim != nil && state.Shim.Page != ""
	if hadLease && v.hasLapsed(*state.Shim) {
		return &vmm.Exit{
			Code:    killedExitCode,
			Reason:  vocab.Lapsed,
			Message: "the lease of its host expired, so it was ended and can run elsewhere",
		}
	}
	return nil
}

// interpretExit returns the exit that a shim has recorded, with the cause that only the executor can determine.
func (v *vm) interpretExit(state shimclient.State) *vmm.Exit {
	monitor := v.monitor
	wasReady := v.ready
	if monitor == nil { // the instance exited while no daemon was running
		monitor = v.h.driverOf(v.rec).OpenMonitor(v.paths, func(driver.State) {})
		defer monitor.Close()
		wasReady = wasReady || state.Shim != nil
	}

	exit := translateExit(*state.Exit, monitor, wasReady)
	if !isEndedByHost(exit) && exit.Code != 0 && v.wasOOMKilled() { // the end of a helper may have been noticed first
		exit = v.explainOOMKill()
	}

	wasEndedOnPurpose := exit.Reason == vocab.Killed || exit.Reason == vocab.Lapsed
	if v.rec.Incoming && !wasEndedOnPurpose {
		exit = &vmm.Exit{Code: 1, Reason: vocab.NotArrived, Message: "the guest has not arrived: " + exit.Message, Remedy: exit.Remedy}
	}
	if v.rec.Loading && !isEndedByHost(exit) {
		return interruptedExit
	}
	return exit
}

// translateExit converts the exit that a shim recorded. The monitor interprets exits of the
// hypervisor itself.
func translateExit(exit shim.Exit, monitor driver.Monitor, wasReady bool) *vmm.Exit {
	switch exit.Reason {
	case shim.ReasonExited:
		return monitor.ClassifyExit(exit, wasReady)

	case shim.ReasonKilled:
		if exit.Asked != int(syscall.SIGKILL) {
			return monitor.ClassifyExit(exit, wasReady)
		}
		return &vmm.Exit{Code: killedExitCode, Reason: vocab.Killed, Message: "the VM was killed"}

	case shim.ReasonTerminated:
		return &vmm.Exit{
			Code:    signalExitCode(syscall.SIGTERM),
			Reason:  vocab.HostShutdown,
			Message: "another program sent SIGTERM to the VM's shim, as at a shutdown without 'blixard node stop-vms'; the guest may have lost data",
		}

	case shim.ReasonSignaled:
		signal := syscall.Signal(exit.Signal)
		return &vmm.Exit{
			Code:    signalExitCode(signal),
			Reason:  vocab.Crashed,
			Message: fmt.Sprintf("the VM's process was ended by signal %d (%v), which Blixard did not send", signal, signal),
		}

	case shim.ReasonSuspended:
		return &vmm.Exit{Code: killedExitCode, Reason: vocab.Lapsed, Message: "the lease of its host expired, and the VM was killed while it was suspended"}

	case shim.ReasonLapsed:
		return &vmm.Exit{Code: 1, Reason: vocab.Lapsed, Message: "the lease of its host had expired before it was started"}

	case shim.ReasonExec:
		return &vmm.Exit{Code: 1, Reason: vocab.BootFailed, Message: exit.Error}

	default:
		message := fmt.Sprintf("the shim did not start the VM (%s): %s", exit.Reason, exit.Error)
		return &vmm.Exit{Code: 1, Reason: vocab.StartFailed, Message: message}
	}
}

// releaseResources releases the volumes, disk ownership and taps of an instance that has no process.
// For a Nix VM, it also runs the booted runner's teardown scripts, which are idempotent.
func (v *vm) releaseResources() {
	// These steps use the volumes, so they precede the release.
	v.h.warnIfError("failed to record the shares and images of a VM", v.recordRunnerPaths(keepSizes))
	v.h.warnIfError("failed to remove the links to the images of a VM", v.unlinkImages())
	v.h.warnIfError("failed to remove the files of the proxies of a VM", v.removeProxyFiles())
	v.h.warnIfError("failed to put back the disks from before a restore", v.resolveRestore())

	if v.h.volumes.Release(v.uid) {
		v.h.volumeQueue.push(v.h.volumes.ApplyPending)
	}
	v.reclaimDisks()
	if v.rec == nil {
		return
	}

	if err := v.detachNetworks(v.rec.Plugs > 0); err != nil {
		v.h.cfg.Log.Warn("failed to detach a VM from its networks; trying again when it is started or removed", "vm", v.rec.Instance, "err", err)
	}
	if v.rec.Nix != nil && v.rec.Nix.Up {
		v.tearDownRunner()
	}
}

// tearDownRunner removes the host interfaces of the booted Nix runner.
func (v *vm) tearDownRunner() {
	microvm.Teardown(v.h.ctx, v.h.cfg.Log.With("vm", v.rec.Instance), v.paths, v.rec.Nix.Booted)
	if v.h.ctx.Err() != nil {
		return // interrupted: the next daemon repeats the teardown
	}

	runners := *v.rec.Nix
	runners.Up = false
	v.rec.Nix = &runners
	v.saveRecord()
}
