package executor

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/shim/shimclient"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/vmrecord"
)

// This file is the only one that looks whether a VM has a process. Each start, removal, hand-over and report of an end
// depends on findTraces, and so does the end of a revert, which follows that of the instance.

// findTraces looks for the processes of the VM, including those that this daemon does not know. Any goroutine may call it.
func (v *vm) findTraces() vmrecord.Traces {
	if !shimclient.Dead(v.paths.Run) {
		return vmrecord.Traces{InRunDir: true}
	}

	// On a disk that fails each call, an intact run directory still shows that its instance has ended.
	err := storage.CheckDirUnlocked(vfs.OS, v.paths.State)
	isUnknown := err != nil && !errors.Is(err, storage.ErrInUse)
	if isUnknown && v.hasRunLock() {
		return vmrecord.Traces{}
	}
	return vmrecord.Traces{StateLock: err}
}

// hasRunLock reports whether the run directory certainly has the lock file, which each shim creates first.
func (v *vm) hasRunLock() bool {
	_, err := os.Lstat(filepath.Join(v.paths.Run, vmdir.LockFile))
	return err == nil
}

// settleProcesses returns the VM's traces. If they show that the live instance has ended, it first records that.
func (v *vm) settleProcesses() vmrecord.Traces {
	traces := v.findTraces()
	if v.alive && !traces.MayHaveProcess() {
		v.recordExit()
	}
	return traces
}

// checkExit updates v.alive.
func (v *vm) checkExit() {
	if v.alive {
		v.settleProcesses()
	}
}

// killStrays kills the processes of an instance whose run directory no longer lists them, if the host has cgroups. Any
// goroutine may call it.
func (v *vm) killStrays() error {
	if v.h.cgroups == nil || v.hasRunLock() {
		return nil
	}
	return v.h.cgroups.Kill(v.uid)
}
