package runner

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// An own disk with a file that is smaller than it was counts as missing: see storage/size.go. The sizes are recorded
// before each start. A Nix runner creates its volumes itself, and a qcow2 file grows under its guest, so they are also
// recorded when the guest is ready and after its exit.

// checkSizes returns storage.ErrShrunk if a file of a disk is smaller than it was.
func (d ownDisk) checkSizes(state string) error {
	for _, path := range slices.Sorted(maps.Keys(d.Sizes)) {
		if err := storage.CheckSize(ownDisk{Path: path}.absPath(state), d.Sizes[path]); err != nil {
			return err
		}
	}
	return nil
}

// imagesOf returns the paths of a disk's images, as in ownDisk.Path. The directory of a flake has those of its runner.
func (r *record) imagesOf(d ownDisk) (paths []string) {
	if d.Path != driver.WorkDirName {
		return []string{d.Path}
	}
	if r.Nix == nil {
		return nil // a program may shorten its files
	}

	for _, image := range nix.VolumeImages(r.Nix.Booted) {
		if filepath.IsLocal(image) {
			paths = append(paths, filepath.Join(d.Path, image))
		}
	}
	return paths
}

// measureDisks raises the recorded sizes to those of the files. The caller writes the record.
func (r *record) measureDisks(state string) (err error) {
	// The files of an uncommitted restore may be replaced by smaller ones again.
	if r.Restoring != 0 {
		return nil
	}

	r.Own = maps.Clone(r.Own)
	for name, d := range r.Own {
		sizes := map[string]int64{}
		for _, path := range r.imagesOf(d) {
			file := ownDisk{Path: path}.absPath(state)

			// The runner of a flake creates a deleted image again, possibly with another size.
			if path != d.Path && !hostfs.Exists(file) {
				continue
			}
			size, syncErr := storage.SizeToRecord(file, d.Sizes[path])
			sizes[path] = size
			err = errors.Join(err, syncErr)
		}
		d.Sizes = sizes
		r.Own[name] = d
	}
	return err
}

// forgetSizes drops the recorded sizes of disks whose files were replaced on purpose.
func (r *record) forgetSizes(names ...string) {
	r.Own = maps.Clone(r.Own)
	for _, name := range names {
		if d, isOwn := r.Own[name]; isOwn {
			d.Sizes = nil
			r.Own[name] = d
		}
	}
}

// recordNixSizes records the sizes of the volumes that a Nix runner has created before its guest became ready.
func (v *vm) recordNixSizes() {
	if v.rec.Nix == nil {
		return
	}

	// The script of a flake can replace an image at each start. The start has just checked the earlier one.
	wasStartedByThisDaemon := !v.startedAt.IsZero()
	if wasStartedByThisDaemon {
		v.rec.forgetSizes(directoryDisk)
	}
	v.h.warnIfError("failed to sync the disks of a VM", v.rec.measureDisks(v.paths.State))
	v.saveRecord()
}

// checkOpenSizes returns storage.ErrShrunk if a disk or a volume of the instance is smaller than it was. A hypervisor
// reads zeros beyond the end of such a file, so a copy would look complete.
func (v *vm) checkOpenSizes() error {
	for _, name := range slices.Sorted(maps.Keys(v.rec.Own)) {
		isOfEarlierSpec := v.rec.Nix == nil && !slices.Contains(v.rec.Disks, name)
		if isOfEarlierSpec {
			continue
		}
		if err := v.rec.Own[name].checkSizes(v.paths.State); err != nil {
			return fmt.Errorf("disk %s: %w", name, err)
		}
	}

	for _, o := range v.rec.Volumes {
		if err := v.h.volumes.CheckSize(o.Volume); err != nil {
			return err
		}
	}
	return nil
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

// checkStoredSizes returns storage.ErrShrunk if one of the named disks of the VM in the directory state is smaller
// than it was. Any goroutine may call it.
func checkStoredSizes(state string, names ...string) error {
	r, err := readRecord(state)
	if err != nil || r == nil {
		return err
	}

	for _, name := range names {
		if err := r.Own[name].checkSizes(state); err != nil {
			return fmt.Errorf("disk %s: %w", name, err)
		}
	}
	return nil
}
