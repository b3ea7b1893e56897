package driver

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blixard/blixard/vmm/durable/vfs"
)

// The directories of a hypervisor with a private root directory: see package firecracker.
const (
	JailDir  = "jail"  // in Dir.Run; marks the instance as jailed
	SavedDir = "saved" // in Dir.State; the hypervisor writes snapshots there
)

// IsJailed reports whether the current instance uses a jail.
func (d Dir) IsJailed() bool {
	isJailed, _ := vfs.Exists(vfs.OS, filepath.Join(d.Run, JailDir)) // a wrong answer only fails a snapshot, or changes a message
	return isJailed
}

// SnapshotTarget returns the directory that the hypervisor writes a snapshot to, as a host path and
// as the hypervisor sees it.
func (d Dir) SnapshotTarget(dir string) (path, seenAs string) {
	if d.IsJailed() {
		return filepath.Join(d.State, SavedDir), "/" + SavedDir
	}
	return dir, dir
}

// ResetJail removes the VM's jail directories, and creates empty ones if jailed is set.
func (d Dir) ResetJail(jailed bool) error {
	jail := filepath.Join(d.Run, JailDir)
	saved := filepath.Join(d.State, SavedDir)
	if err := errors.Join(os.RemoveAll(jail), os.RemoveAll(saved)); err != nil {
		return fmt.Errorf("remove the previous jail: %w", err)
	}
	if !jailed {
		return nil
	}

	if err := os.Mkdir(saved, 0o700); err != nil {
		return fmt.Errorf("create the jail: %w", err)
	}
	if err := os.Lchown(saved, int(d.User.UID), int(d.User.GID)); err != nil {
		return fmt.Errorf("create the jail: %w", err)
	}
	if err := os.Mkdir(jail, 0o700); err != nil {
		return fmt.Errorf("create the jail: %w", err)
	}
	return nil
}
