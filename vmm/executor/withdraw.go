package executor

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// cancelStart prevents a late shim from starting an instance that counts as Down, and reports whether that has
// succeeded. Otherwise the instance must count as alive.
func (v *vm) cancelStart() bool {
	isWithdrawn, err := withdrawStart(v.paths.Run)
	if err != nil {
		v.h.cfg.Log.Error("failed to cancel the start of a VM, which counts as running", "vm", v.rec.Instance, "err", err)
		return false
	}
	return isWithdrawn
}

// withdrawStart removes the start file from a run directory, and reports whether that happened
// before a shim took the lock.
//
// A shim may be slow to take its lock, while its daemon is killed or times out. With the start file,
// that shim could later start a VM that was reported as not running, under an outdated lease.
func withdrawStart(run string) (bool, error) {
	lock, err := vmdir.Lock(run)
	switch {
	case errors.Is(err, os.ErrNotExist):
		return true, nil // there is no directory
	case errors.Is(err, vmdir.ErrLocked):
		return false, nil
	case err != nil:
		return false, err
	}
	defer vmdir.Unlock(lock)

	if err := os.Remove(filepath.Join(run, vmdir.StartFile)); err != nil && !errors.Is(err, os.ErrNotExist) {
		return false, err
	}
	return true, nil
}
