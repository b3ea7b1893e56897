package executor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// takeOverFiles copies a directory of microvm.nix's host module to the volumes and the working directory of a VM. It runs
// outside of the VM's queue, and no start succeeds before its end. The copy is in the garbage, so a crash leaves nothing.
func (v *vm) takeOverFiles(ctx context.Context, assignment *logv1.Assignment, runner *logv1.Runner) error {
	assignment = logv1.Shallow(assignment)
	assignment.Runner = runner
	assignment.Volumes = slices.DeleteFunc(slices.Clone(assignment.Volumes), func(mount *logv1.VolumeConfig) bool {
		return !isTakenOver(assignment.Spec, mount.Disk)
	})

	dir, err := v.directoryToCopy(assignment)
	if dir == "" || runner == nil {
		return err
	}

	stream, err := v.openMicrovmDirectory(ctx, assignment, dir)
	if err != nil {
		return err
	}
	defer stream.Close()

	copied, err := os.MkdirTemp(v.h.paths.garbageDir(), "copy-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(copied) }() // the next daemon empties the garbage

	if err := storage.ReceiveDirectory(copied, stream, &storage.NixDirectory{Hypervisor: v.h.nix.User}); err != nil {
		return fmt.Errorf("copy the VM's disks: %w", storage.WrapDiskFull(err, storage.ErrDiskFull))
	}
	if len(assignment.Volumes) > 0 {
		return v.splitIntoVolumes(ctx, assignment, copied)
	}

	// As with a volume, the working directory appears only when it is complete.
	if err := durable.SyncTree(copied); err != nil {
		return err
	}
	return durable.Rename(copied, v.paths.WorkDir())
}

// isTakenOver reports whether a take-over finds a disk of a spec in its directory. An imported disk has an original of its own.
func isTakenOver(spec *blixardv1.VMSpec, disk string) bool {
	return bootspec.HasOwnDisk(spec, disk) && bootspec.OriginOf(spec, disk) == nil
}

// directoryToCopy returns the directory of a take-over whose files the VM still lacks, or "".
func (v *vm) directoryToCopy(assignment *logv1.Assignment) (string, error) {
	hasWorkDir, err := vfs.Exists(vfs.OS, v.paths.WorkDir())
	if err != nil {
		return "", err
	}
	hasDisks := len(bootspec.OwnDisks(assignment.Spec)) > len(bootspec.Imports(assignment.Spec))
	if !hasDisks && !hasWorkDir {
		return assignment.TakeOver, nil
	}

	for _, mount := range assignment.Volumes {
		isWanted := isTakenOver(assignment.Spec, mount.Disk) && mount.GetVolume().GetTakeOver() != ""
		if isWanted && v.h.volumes.IsNew(mount.Volume) {
			return mount.Volume.TakeOver, nil
		}
	}
	return "", nil
}

// checkTakeOverIsComplete refuses to start a VM that lacks the newest files of its original.
func (v *vm) checkTakeOverIsComplete(ctx context.Context, assignment *logv1.Assignment) error {
	if assignment.Spec.GetFlake() == nil {
		return nil
	}
	dir, err := v.directoryToCopy(assignment)
	if err != nil {
		return err
	}
	if dir != "" {
		return fmt.Errorf("%s was not taken over yet", dir)
	}

	if err := v.forgetCopiedVersionAfterBoot(); err != nil {
		return err
	}
	return v.checkCopiedVersion(ctx, assignment)
}

// splitIntoVolumes moves each image in a directory to its volume, and all other files to the VM's working directory.
func (v *vm) splitIntoVolumes(ctx context.Context, assignment *logv1.Assignment, dir string) error {
	// All images are checked first, because the user may run the original again before another attempt.
	images := slices.DeleteFunc(slices.Clone(assignment.Volumes), isDirectoryMount)
	var names []string
	for _, image := range images {
		file := filepath.Join(dir, image.Disk)
		if err := errors.Join(checkImageName(image.Disk), storage.CheckImageFits(vfs.OS, image.Volume, file)); err != nil {
			return err
		}
		names = append(names, image.Disk)
	}

	created, err := nix.VolumeImages(assignment.Runner.StorePath)
	if err != nil {
		return err
	}
	created = slices.DeleteFunc(created, func(image string) bool { return bootspec.IsScratch(assignment.Spec, image) })
	if err := checkImagesExist(dir, slices.Concat(names, created)); err != nil {
		return err
	}

	if err := v.keepOtherFiles(assignment, dir, names); err != nil {
		return err
	}
	for _, image := range images {
		if err := v.createImageFrom(ctx, assignment, image, dir); err != nil {
			return err
		}
	}
	return nil
}

// checkImagesExist returns an error unless a directory has each of the relative images. The VM would otherwise start with
// a blank one, and its user would then delete the original.
func checkImagesExist(dir string, images []string) error {
	for _, image := range images {
		if !filepath.IsLocal(image) {
			continue
		}
		if info, err := os.Lstat(filepath.Join(dir, image)); err != nil || info.Size() == 0 {
			return fmt.Errorf("the image %s is missing or empty in the directory to take over; "+
				"mount or restore it, or add it to the flake only after the take-over", image)
		}
	}
	return nil
}

// keepOtherFiles moves all entries of dir except the images to the working directory of an assignment.
func (v *vm) keepOtherFiles(assignment *logv1.Assignment, dir string, images []string) error {
	fill := func(_ storage.System, path string) error {
		if err := durable.MkdirAll(path, 0o700); err != nil {
			return err
		}
		return moveEntries(dir, path, images)
	}

	if i := slices.IndexFunc(assignment.Volumes, isDirectoryMount); i >= 0 {
		return v.h.volumes.Create(assignment.Volumes[i].Volume, fill)
	}
	if err := durable.SyncTree(dir); err != nil {
		return err
	}
	return fill(storage.Linux, v.paths.WorkDir())
}

// openMicrovmDirectory opens the directory of a VM of microvm.nix's host module.
func (v *vm) openMicrovmDirectory(ctx context.Context, assignment *logv1.Assignment, dir string) (io.ReadCloser, error) {
	h := v.h
	resolved, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return nil, fmt.Errorf("take over %s: %w; if the VM is new or on another host, run 'blixard vm delete %s', and create it again",
			dir, err, assignment.Name)
	}
	if !h.mayTakeOver(resolved) {
		return nil, isolate.AllowedPaths(h.cfg.AllowPaths).Refusal("the directory to take over", resolved)
	}

	checkUnused := func() error {
		if err := h.claimOldService(ctx, assignment, dir); err != nil {
			return err
		}
		return storage.CheckDisksUnlocked(vfs.OS, resolved)
	}
	if err := checkUnused(); err != nil {
		return nil, fmt.Errorf("can't take over %s: %w", dir, err)
	}

	inPlace, err := v.pathsUsedInPlace(assignment, dir)
	if err != nil {
		return nil, fmt.Errorf("can't take over %s: %w", dir, err)
	}
	if err := h.checkDirectoryIsMounted(assignment.Spec, dir); err != nil {
		return nil, fmt.Errorf("can't take over %s: %w", dir, err)
	}
	if bootspec.HasDirectory(assignment.Spec) { // a relative path of the VM may lead to the same files
		inPlace = nil
	}

	leftOut := inPlace
	for _, image := range assignment.Spec.ScratchVolumes {
		leftOut = append(leftOut, filepath.Join(resolved, image))
	}
	if err := v.noteCopiedVersion(assignment, resolved, leftOut); err != nil {
		return nil, err
	}

	reader, writer := io.Pipe()
	go func() {
		const isNix = true
		writer.CloseWithError(storage.SendDirectory(ctx, resolved, isNix, writer, checkUnused, leftOut...))
	}()
	return reader, nil
}

// checkDirectoryIsMounted refuses a directory to take over that may be a bare mount point. The host module of microvm.nix
// creates its links and empty shares even there, so only an image or a share with files shows that the data are present.
func (h *Host) checkDirectoryIsMounted(spec *blixardv1.VMSpec, dir string) error {
	if _, err := h.checkLocation("", dir); err != nil || len(bootspec.DeclaredImages(spec)) > 0 {
		return err // checkImagesExist follows
	}

	var refusal error
	for _, source := range bootspec.MountSources(spec.GetFlake().GetConfig()) {
		if filepath.IsAbs(source) {
			continue
		}
		refusal = h.checkOriginalIsMounted("", source, dir)
		if refusal == nil {
			break
		}
	}
	return refusal
}

// pathsUsedInPlace returns the shares and images that a VM has at absolute paths or imports, without symlinks. The original has
// created them all, and also its relative shares in dir. So a missing one is an error: its file system may not be mounted,
// and a start would create an empty one.
func (v *vm) pathsUsedInPlace(assignment *logv1.Assignment, dir string) (list []string, err error) {
	paths, err := v.runnerPathsOf(assignment)
	if err != nil {
		return nil, err
	}

	for _, path := range paths {
		if path.IsReplaceable {
			continue
		}
		name, isRelative := strings.CutPrefix(path.Path, v.realWorkDir(assignment))
		if isRelative {
			path.Path = filepath.Join(dir, name)
		}

		resolved, err := filepath.EvalSymlinks(path.Path)
		if errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("%s is missing; mount or restore it, or add it to the flake only after the take-over", path.Path)
		}
		if err != nil {
			return nil, err
		}
		if !isRelative {
			list = append(list, resolved)
		}
	}

	// The import reports a fault of these paths.
	for _, imported := range bootspec.Imports(assignment.Spec) {
		if resolved, err := v.h.resolveOriginal(imported.Origin.Source, dir, ""); err == nil {
			list = append(list, resolved)
		}
	}
	return list, nil
}

// mayTakeOver reports whether a path without symlinks is in the state directory of microvm.nix, or in AllowPaths.
func (h *Host) mayTakeOver(path string) bool {
	for _, allowed := range append([]string{bootspec.MicrovmStateDir}, h.cfg.AllowPaths...) {
		resolved, err := filepath.EvalSymlinks(allowed)
		if err == nil && hostfs.IsWithin(path, resolved) {
			return true
		}
	}
	return false
}
