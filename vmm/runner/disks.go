package runner

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Each disk that a guest may write is a volume: see package storage. The VM's directory has only read-only disks, in
// STATE/vms/<uid>/disks/NAME.raw, which a start can create again.

func isOwn(m *logv1.VolumeConfig) bool { return m.GetVolume().GetOwner() != "" }

// missingDisks is the error of a start that has not found data which existed before.
type missingDisks struct {
	uids   []string // for Done.Missing
	causes []string
}

func (m *missingDisks) add(uid string, cause error) {
	m.uids = append(m.uids, uid)
	m.causes = append(m.causes, cause.Error())
}

func (m *missingDisks) Error() string { return strings.Join(m.causes, "; ") }

// claimDisks checks the disks and host paths of a start, before its record r replaces the previous one.
func (v *vm) claimDisks(a vmm.Action, r *record) error {
	missing := &missingDisks{}
	for _, m := range a.Assignment.Volumes {
		if !isOwn(m) || a.Restore != nil { // a snapshot provides all disks
			continue
		}
		if err := v.h.volumes.CheckNotLost(m.Volume); err != nil {
			missing.add(m.Volume.Uid, err)
		}
	}
	if len(missing.uids) > 0 {
		return missing
	}

	if a.Assignment.Spec.GetBoot() != nil {
		return v.claimReadOnlyDisks(a.Assignment.Spec, r)
	}
	return v.claimRunnerPaths(a.Assignment, r)
}

// claimReadOnlyDisks records the sources of a spec's read-only disks in r, and removes all files that are not complete
// copies of these.
func (v *vm) claimReadOnlyDisks(spec *blixardv1.VMSpec, r *record) error {
	files, err := filepath.Glob(storage.DiskPath(v.paths.State, "*"))
	if err != nil {
		return err
	}

	r.Copies = map[string]string{}
	isCurrent := map[string]bool{}
	for _, d := range spec.GetBoot().GetDisks() {
		if !d.ReadOnly {
			continue
		}
		r.Copies[d.Name] = cmp.Or(d.Source.GetDigest(), "none")

		file := storage.DiskPath(v.paths.State, d.Name)
		isComplete := storage.CheckSize(file, int64(max(d.SizeBytes, d.Source.GetSizeBytes()))) == nil
		isCurrent[file] = isComplete && v.rec != nil && v.rec.Copies[d.Name] == r.Copies[d.Name]
	}

	for _, file := range files {
		if isCurrent[file] {
			continue
		}
		if err := v.removeDiskFile(file, "the VM has no such disk"); err != nil {
			return err
		}
	}
	return nil
}

// removeDiskFile deletes a read-only disk. A file that the record does not name may be the only copy of something, and
// is orphaned.
func (v *vm) removeDiskFile(file, why string) error {
	name := strings.TrimSuffix(filepath.Base(file), ".raw")
	if v.rec != nil && v.rec.Copies[name] != "" {
		return os.Remove(file)
	}
	return v.moveToOrphans(file, name, why)
}

// keepStrayFiles orphans the data that a user, a script or a hypervisor has put in the directory of a VM.
func (v *vm) keepStrayFiles() error {
	const why = "the VM was removed from this host"
	files, err := filepath.Glob(storage.DiskPath(v.paths.State, "*"))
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
	if !holdsData(file) {
		return os.RemoveAll(file)
	}

	d := storage.Orphan{VMUID: v.uid, Disk: name, Reason: why}
	if v.rec != nil {
		d.VM = v.rec.Name
	}
	return v.h.orphans.Add(file, d)
}

// holdsData reports whether a file, or any file in a directory, has content.
func holdsData(path string) bool {
	errFound := errors.New("some")
	return filepath.WalkDir(path, func(p string, e fs.DirEntry, err error) error {
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err != nil {
			return errFound // an unreadable file may hold data
		}
		if e.Type().IsRegular() && hostfs.Usage(p) > 0 {
			return errFound
		}
		return nil
	}) != nil
}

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

// checkOpenSizes returns storage.ErrShrunk if a volume of the instance is smaller than it was. A hypervisor
// reads zeros beyond the end of such a file, so a copy would look complete.
func (v *vm) checkOpenSizes() error {
	for _, o := range v.rec.Volumes {
		if err := v.h.volumes.CheckSize(o.Volume); err != nil {
			return fmt.Errorf("disk %s: %w", o.Disk, err)
		}
	}
	return v.checkRunnerPaths(v.rec.Paths)
}

// awaitSizeCheck is checkOpenSizes for a caller outside of the VM's queue.
func (v *vm) awaitSizeCheck(ctx context.Context) error {
	result := make(chan error, 1)
	isQueued := v.q.push(func() {
		if v.rec == nil {
			result <- ErrNotRunning
			return
		}
		result <- v.checkOpenSizes()
	})
	if !isQueued {
		return ErrNotRunning
	}

	select {
	case err := <-result:
		return err
	case <-ctx.Done():
		return ctx.Err()
	}
}
