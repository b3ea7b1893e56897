package executor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// removeFiles executes a Remove of an instance that has no process. Its volumes stay.
func (v *vm) removeFiles(action vmm.Action) error {
	if err := v.checkRemovable(action.Instance); err != nil {
		return fmt.Errorf("can't remove %v: %w", action.Instance, err)
	}

	// A shim from an earlier daemon may not have taken its lock yet. Hold the lock until the start file
	// is gone.
	lock, err := vmdir.Lock(v.paths.Run)
	if err == nil {
		defer vmdir.Unlock(lock)
	} else if !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("can't remove %v: %w", action.Instance, err)
	}

	const mayHaveTaps = true // the record that counts them may be missing
	if err := v.detachNetworks(mayHaveTaps); err != nil {
		return fmt.Errorf("detach the VM from its networks: %w", err)
	}
	if err := v.removeCgroup(); err != nil {
		return err
	}
	if err := os.RemoveAll(v.paths.Run); err != nil {
		return fmt.Errorf("remove the VM's run directory: %w", err)
	}

	// A full disk must not prevent the removal that would free it.
	if err := v.unlinkImages(); err != nil && !errors.Is(err, syscall.ENOSPC) {
		return err
	}

	// Data is deleted only if a user has deleted the VM.
	if err := v.resolveRestore(); err != nil {
		return fmt.Errorf("put back the disks from before a restore: %w", err)
	}
	if action.Assignment.GetDeleted() {
		if err := os.RemoveAll(v.seenPathsFile()); err != nil {
			return fmt.Errorf("remove the list of the VM's shares and images: %w", err)
		}
	} else if err := v.keepStrayFiles(); err != nil {
		return fmt.Errorf("keep the stray files of the VM: %w", err)
	}

	return v.removeStateDir()
}

// checkRemovable returns why the files of an instance can't be removed now, or nil.
func (v *vm) checkRemovable(instance shim.Instance) error {
	if err := v.rec.core().CheckRemovable(instance, v.settleProcesses()); err != nil {
		return err
	}
	if !v.activeBuild.waitDone(exitTimeout) {
		return errors.New("its build has not ended yet")
	}
	return nil
}

// removeStateDir removes the VM's directory with its record, and releases its user and its Nix roots. The directory is
// first renamed into the garbage, so that a crash can't leave a part of it.
func (v *vm) removeStateDir() error {
	garbage := filepath.Join(v.h.paths.garbageDir(), fmt.Sprintf("%s.%d", v.uid, time.Now().UnixNano()))
	if err := durable.Rename(v.paths.State, garbage); err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("remove the VM's files: %w", err)
	}

	v.rec = nil
	v.h.users.Release(v.uid)
	v.updateNixRoots()

	if err := os.RemoveAll(garbage); err != nil {
		v.h.cfg.Log.Warn("failed to delete the files of a removed VM; trying again at the next start of the daemon", "err", err)
	}
	return nil
}
