package executor

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Each disk that a guest may write is a volume: see package storage. The VM's directory has only read-only disks, in
// STATE/vms/<uid>/disks/NAME.raw, which a start can create again.

// isOwn reports whether a volume is a disk of the VM itself, as opposed to a named volume.
func isOwn(mount *logv1.VolumeConfig) bool { return mount.GetVolume().GetOwner() != "" }

// listReadOnlyDisks returns the paths of the files in the VM's directory of disks.
func (v *vm) listReadOnlyDisks() ([]string, error) {
	files, err := hostfs.List(filepath.Join(v.paths.State, storage.DisksDir))
	return slices.DeleteFunc(files, func(file string) bool { return filepath.Ext(file) != ".raw" }), err
}

// missingDisks is the error of a start that has not found data which existed before.
type missingDisks struct {
	uids   []string // for Done.Missing
	causes []error
}

func (m *missingDisks) add(uid string, cause error) {
	m.uids = append(m.uids, uid)
	m.causes = append(m.causes, cause)
}

func (m *missingDisks) Error() string {
	return strings.ReplaceAll(errors.Join(m.causes...).Error(), "\n", "; ")
}

// Unwrap returns the causes, which may have remedies.
func (m *missingDisks) Unwrap() []error { return m.causes }

// orNil returns nil if no disk is missing.
func (m *missingDisks) orNil() error {
	if len(m.uids) == 0 {
		return nil
	}
	return m
}

// claimDisks checks the disks and host paths of a start, before its record replaces the previous one.
func (v *vm) claimDisks(action vmm.Action, rec *record) error {
	if err := v.h.checkLocations(action.Assignment); err != nil {
		return err
	}
	if action.Restore == nil { // a snapshot provides all disks
		if err := v.h.checkOwnDisksExist(action.Assignment); err != nil {
			return err
		}
	}

	if action.Assignment.Spec.GetBoot() != nil {
		if err := v.h.checkPathsExist(action.Assignment, nil); err != nil {
			return err
		}
		return v.claimReadOnlyDisks(action.Assignment.Spec, rec)
	}
	return v.claimRunnerPaths(action, rec)
}

// checkOwnDisksExist returns a *missingDisks if this host lacks a disk of the VM that has existed.
func (h *Host) checkOwnDisksExist(assignment *logv1.Assignment) error {
	missing := &missingDisks{}
	for _, mount := range assignment.Volumes {
		if !isOwn(mount) {
			continue
		}
		if err := h.volumes.CheckNotLost(mount.Volume); err != nil {
			missing.add(mount.Volume.Uid, err)
		}
	}
	return missing.orNil()
}

// claimReadOnlyDisks records the sources of a spec's read-only disks in the new record, and removes all files that are
// not complete copies of these.
func (v *vm) claimReadOnlyDisks(spec *blixardv1.VMSpec, rec *record) error {
	files, err := v.listReadOnlyDisks()
	if err != nil {
		return err
	}

	rec.SourceDigests = map[string]string{}
	isCurrent := map[string]bool{}
	for _, disk := range spec.GetBoot().GetDisks() {
		if !disk.ReadOnly {
			continue
		}
		source := cmp.Or(disk.Source.GetDigest(), "none")
		rec.SourceDigests[disk.Name] = source

		file := storage.DiskPath(v.paths.State, disk.Name)
		size := max(disk.SizeBytes, disk.Source.GetSizeBytes())
		isComplete := storage.CheckSize(vfs.OS, file, int64(size)) == nil
		hasSameSource := v.rec != nil && v.rec.SourceDigests[disk.Name] == source
		isCurrent[file] = isComplete && hasSameSource
	}

	for _, file := range files {
		if isCurrent[file] {
			continue
		}
		if err := v.removeDiskFile(file, "the VM has no such disk"); err != nil {
			return fmt.Errorf("remove an outdated read-only disk: %w", err)
		}
	}
	return nil
}

// removeDiskFile deletes a read-only disk. A file that the record does not name may be the only copy of something, and
// is orphaned.
func (v *vm) removeDiskFile(file, why string) error {
	name := strings.TrimSuffix(filepath.Base(file), ".raw")
	if v.rec != nil && v.rec.SourceDigests[name] != "" {
		return os.Remove(file)
	}
	return v.moveToOrphans(file, name, why)
}

// keepStrayFiles orphans the data that a user, a script or a hypervisor has put in the directory of a VM.
func (v *vm) keepStrayFiles() error {
	const why = "the VM was removed from this host"
	files, err := v.listReadOnlyDisks()
	if err != nil {
		return err
	}

	for _, file := range files {
		if err := v.removeDiskFile(file, why); err != nil {
			return err
		}
	}
	return v.moveToOrphans(v.paths.WorkDir(), bootspec.DirectoryDisk, why)
}

// moveToOrphans moves a file or a directory of the VM to the orphaned files, if it holds anything.
func (v *vm) moveToOrphans(file, name, why string) error {
	orphan := storage.Orphan{VMUID: v.uid, Disk: name, Reason: why}
	if v.rec != nil {
		orphan.VM = v.rec.Name
	}
	return v.h.orphans.AddUnlessEmpty(file, orphan)
}

// dirsToLock returns the directories with the disks that the instance writes. Block servers lock their disks
// themselves. Package storage describes the locks.
func (v *vm) dirsToLock() []string {
	dirs := []string{v.paths.State}
	for _, open := range v.rec.Volumes {
		dir := filepath.Dir(v.h.volumes.DiskPath(open.Volume))
		writesDirectly := open.Writes && open.Server == ""
		if writesDirectly && !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// checkOpenSizes returns storage.ErrShrunk if a volume of the instance is smaller than it was. A hypervisor
// reads zeros beyond the end of such a file, so a copy would look complete.
func (v *vm) checkOpenSizes() error {
	for _, open := range v.rec.Volumes {
		if err := v.h.volumes.CheckSize(open.Volume); err != nil {
			return fmt.Errorf("disk %s: %w", open.Disk, err)
		}
	}
	return v.checkRunnerPaths(v.rec.Paths)
}
