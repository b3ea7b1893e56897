package runner

import (
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/vmm/storage"
)

// dirsToLock returns the directories with the disks that the instance writes. Block servers lock their disks
// themselves. Package storage describes the locks.
func (v *vm) dirsToLock() []string {
	dirs := []string{v.paths.State}
	for _, o := range v.rec.Volumes {
		dir := filepath.Dir(v.h.volumes.DiskPath(o.Volume))
		writesDirectly := o.Writes && o.Server == ""
		if writesDirectly && !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// checkOwnDisksUnused returns an error if a process has locked the disks in the VM's directory. The VM must not be alive.
func (v *vm) checkOwnDisksUnused() error {
	if err := storage.CheckDirUnlocked(v.paths.State); err != nil {
		return err
	}
	if v.rec == nil {
		return nil
	}

	for name, disk := range v.rec.Own {
		// A file elsewhere is never deleted or replaced, and a whole directory may have too many files for each start.
		if filepath.IsAbs(disk.Path) || name == directoryDisk {
			continue
		}
		if err := storage.CheckDisksUnlocked(disk.absPath(v.paths.State)); err != nil {
			return err
		}
	}
	return nil
}
