package runner

import (
	"errors"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm/shim/vmdir"
)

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
