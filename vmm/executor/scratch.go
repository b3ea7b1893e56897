package executor

import (
	"context"
	"fmt"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A scratch volume is an ordinary file in the working directory, from the start of an instance to its end. So the runner's
// preStart may delete or replace it. The content goes wherever the guest's memory goes: a live move copies the file like each
// other drive, and a snapshot with memory contains it.
//
// Invariant: the host deletes only the files that the record lists, and lists none while the working directory is a volume.

func (v *vm) scratchPath(image string) string { return filepath.Join(v.paths.WorkDir(), image) }

// createScratchVolumes formats the scratch volumes of a start. The runner would create them too, but only after
// a preStart that may expect them.
func (v *vm) createScratchVolumes(ctx context.Context, assignment *logv1.Assignment) error {
	images := assignment.Spec.GetScratchVolumes()
	if len(images) == 0 {
		return nil
	}
	if bootspec.HasDirectory(assignment.Spec) { // the cluster refuses such a spec
		return fmt.Errorf("the scratch volume %.80s can't be in the disk %s", images[0], bootspec.DirectoryDisk)
	}

	// The files of the previous instance are gone, so a file with such a name is from a user or a script.
	for _, image := range images {
		if err := checkImageName(image); err != nil {
			return err
		}
		if err := v.moveToOrphans(v.scratchPath(image), image, "a scratch volume of the VM has the name of this file"); err != nil {
			return fmt.Errorf("free the name of the scratch volume %s: %w", image, err)
		}
	}

	// The record comes first, so that the next daemon removes the files after a crash.
	v.rec.Scratch = images
	if err := v.rec.writeFile(v.paths.State); err != nil {
		return err
	}
	for _, image := range images {
		if err := v.h.nix.FormatImage(ctx, assignment.Runner.StorePath, v.paths.WorkDir(), image); err != nil {
			return fmt.Errorf("create the scratch volume %s: %w", image, err)
		}
	}
	return nil
}

// removeScratchVolumes deletes the scratch volumes of an instance that has ended.
func (v *vm) removeScratchVolumes() error {
	if len(v.rec.Scratch) == 0 {
		return nil
	}
	if exists, err := vfs.Exists(vfs.OS, v.paths.WorkDir()); !exists {
		return err
	}
	if err := hostfs.RemoveStale(v.paths.WorkDir(), v.rec.Scratch...); err != nil {
		return fmt.Errorf("delete a scratch volume: %w", err)
	}

	// A file that returns after a power cut could become the disk that the next spec has under its name.
	return vfs.OS.SyncDir(v.paths.WorkDir())
}

// scratchToSave returns the scratch volumes that belong into a snapshot. Without memory the guest boots, and needs none.
func (v *vm) scratchToSave(manifest *storage.Manifest) []string {
	if manifest.WhyNoMemory != "" {
		return nil
	}
	return v.rec.Scratch
}

// saveScratchVolumes copies the scratch volumes of a paused guest to a snapshot.
func (v *vm) saveScratchVolumes(ctx context.Context, snapshot string, manifest *storage.Manifest) error {
	for _, image := range v.scratchToSave(manifest) {
		file := v.scratchPath(image)
		if err := checkNotLinked(file); err != nil {
			return err
		}
		if err := hostfs.CopyFile(ctx, vfs.OS, file, storage.DiskPath(snapshot, image)); err != nil {
			return fmt.Errorf("save the scratch volume %s: %w", image, err)
		}
	}
	return nil
}

// loadScratchVolumes gives the scratch volumes the content of a snapshot. The hypervisor must have loaded the guest, and
// must not have resumed it. Any earlier, preStart could still delete the files.
func (v *vm) loadScratchVolumes(ctx context.Context, snapshot string) error {
	for _, image := range v.rec.Scratch {
		file := v.scratchPath(image)
		if err := checkNotLinked(file); err != nil {
			return err
		}
		if err := hostfs.OverwriteFile(ctx, vfs.OS, storage.DiskPath(snapshot, image), file); err != nil {
			return fmt.Errorf("load the scratch volume %s: %w", image, err)
		}
	}
	return nil
}

// checkNotLinked rejects a scratch volume that a script has replaced with a link, because the other file may have data.
func checkNotLinked(file string) error {
	info, err := vfs.OS.Lstat(file)
	if err != nil {
		return err
	}
	if !info.IsRegular || info.Links != 1 {
		return fmt.Errorf("the scratch volume %s is not a regular file with a single name", file)
	}
	return nil
}
