package executor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/blixard/blixard/proto/advice"
	hostv1 "github.com/blixard/blixard/proto/blixard/host/v1"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/executor/isolate"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/ext4"
	"github.com/blixard/blixard/vmm/storage/original"
)

// An import fills a new volume from a share or an image of this host. Like a take-over (takeover.go), it is the last part of
// a Build, and works in the garbage. So a crash leaves either a complete volume or nothing.

// InspectImport measures and checks an original, and changes nothing. Any goroutine may call it.
func (h *Host) InspectImport(ctx context.Context, req *hostv1.InspectImportRequest, progress func(original.Survey)) (original.Survey, error) {
	path, err := h.resolveOriginal(req.Path, req.TakeOver, req.DirectoryUid)
	if err != nil {
		return original.Survey{}, err
	}

	if err := h.checkOriginalIsMounted(req.Vm, req.Path, req.TakeOver); err != nil {
		return original.Survey{}, err
	}

	options := original.Options{Progress: progress}
	if v := h.findVM(req.VmUid); v != nil {
		if processes, err := driver.ReadProcessTree(v.paths.Run); err == nil { // otherwise the VM does not run
			options.IgnoredPIDs = processes.PIDs()
		}
	}
	survey, err := original.Inspect(ctx, path, options)
	if err != nil || survey.IsImage {
		return survey, err
	}
	return survey, ext4.CheckCanFill()
}

// resolveOriginal returns the path of an import without symbolic links, if this host allows it. A relative one is in
// the directory of a take-over, or else in a directory volume.
func (h *Host) resolveOriginal(path, takeOver, directoryUID string) (string, error) {
	if !filepath.IsAbs(path) && takeOver == "" {
		if storage.CheckUID(directoryUID) != nil {
			return "", fmt.Errorf("the VM has no directory that could contain %s", path)
		}
		directory := h.volumes.DiskPath(directoryUID)
		if err := storage.CheckLinks(directory, path); err != nil {
			return "", err
		}
		return filepath.EvalSymlinks(filepath.Join(directory, path))
	}

	if !filepath.IsAbs(path) {
		path = filepath.Join(takeOver, path)
	}
	allowed := isolate.AllowedPaths(h.cfg.AllowPaths)
	resolved, err := filepath.EvalSymlinks(path)
	switch {
	case err == nil && h.mayTakeOver(resolved): // a bare mount point would become an empty disk
		return resolved, h.checkSharedPath(bootspec.PathUse{Path: path})
	case err == nil:
		return "", allowed.Refusal("the path to import", resolved)
	case !allowed.Allows(path) && !bootspec.Within(path, []string{bootspec.MicrovmStateDir}):
		return "", allowed.Refusal("the path to import", path)
	}
	return "", advice.MountPath.For(err)
}

// checkOriginalIsMounted refuses to turn a bare mount point into an empty disk. The arguments are as for resolveOriginal.
func (h *Host) checkOriginalIsMounted(vmName, path, takeOver string) error {
	if !filepath.IsAbs(path) && takeOver != "" {
		path = filepath.Join(takeOver, path)
		vmName = "" // the path is not one of the VM, so a user can't accept it
	}

	isKnown, err := h.checkLocation(vmName, path)
	if err == nil && !isKnown && takeOver != "" && mayBeBareMountPoint(path) {
		return advice.MountOriginal.For(fmt.Errorf("%s %s, so %w", path, emptyOriginal, errNotMounted))
	}
	return err
}

// checkInnerShares refuses a disk that would lack the data of a share inside of its original.
func (v *vm) checkInnerShares(assignment *logv1.Assignment, disk *importedDisk) error {
	outer := disk.volume.TakeOver
	for _, inner := range bootspec.InnerSources(bootspec.ImportOf(assignment.Spec, disk.volume.Disk)) {
		if err := v.h.checkOriginalIsMounted(assignment.Name, inner, assignment.TakeOver); err != nil {
			return err
		}

		path := filepath.Join(disk.path, strings.TrimPrefix(inner, outer))
		resolved, err := filepath.EvalSymlinks(path)
		if err != nil {
			return advice.MountPath.For(fmt.Errorf("its inner share %s: %w", inner, err))
		}
		if resolved != path {
			return fmt.Errorf("its inner share %s is a link to %s, so share that path instead", inner, resolved)
		}
	}
	return nil
}

// importedDisk is a volume that is being filled from its original.
type importedDisk struct {
	volume *logv1.DesiredVolume // its TakeOver is the path in the spec
	path   string               // of the original, without links
	survey original.Survey
	image  string
}

// awaitedImports returns the volumes of an assignment that this host is to fill from an original, and has not yet.
func (v *vm) awaitedImports(assignment *logv1.Assignment) (mounts []*logv1.VolumeConfig) {
	for _, mount := range assignment.Volumes {
		isImport := bootspec.OriginOf(assignment.Spec, mount.Disk) != nil && mount.Volume.GetTakeOver() != ""
		if isImport && v.h.volumes.IsNew(mount.Volume) {
			mounts = append(mounts, mount)
		}
	}
	return mounts
}

// importOriginals creates the volumes that a VM without a process is importing. It runs outside of the VM's queue.
func (v *vm) importOriginals(ctx context.Context, assignment *logv1.Assignment) error {
	mounts := v.awaitedImports(assignment)
	if len(mounts) == 0 {
		return nil
	}

	// A process that this daemon does not know may still be an instance of the VM.
	if err := v.findTraces().CheckNoProcess(); err != nil {
		return err
	}
	if assignment.TakeOver != "" {
		if err := v.h.claimOldService(ctx, assignment, assignment.TakeOver); err != nil {
			return fmt.Errorf("can't take over %s: %w", assignment.TakeOver, err)
		}
	}

	dir, err := os.MkdirTemp(v.h.paths.garbageDir(), "import-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // the next daemon empties the garbage

	log := &buildLog{path: v.h.paths.buildLogPath(v.uid), head: fmt.Sprintf("--- generation %d: import ---\n", assignment.SpecGeneration)}
	defer log.close()

	// Each step is done for all originals before the next one, so that the disks are from the same moment.
	steps := []func(*importedDisk) error{
		func(disk *importedDisk) error { return v.surveyOriginal(ctx, assignment, disk, log) },
		func(disk *importedDisk) error { return v.copyOriginal(ctx, assignment.Name, disk, log) },
		func(disk *importedDisk) error { return checkUnchanged(ctx, disk) },
		func(disk *importedDisk) error { return v.installImport(assignment, disk, log) },
	}
	var disks []*importedDisk
	for i, mount := range mounts {
		path, err := v.h.resolveOriginal(mount.Volume.TakeOver, assignment.TakeOver, mount.Directory.GetUid())
		if err != nil {
			return importError(mount.Volume, err, log)
		}
		disks = append(disks, &importedDisk{volume: mount.Volume, path: path, image: filepath.Join(dir, fmt.Sprint(i))})
	}
	for _, step := range steps {
		for _, disk := range disks {
			if err := step(disk); err != nil {
				return importError(disk.volume, err, log)
			}
		}
	}
	return nil
}

// importError logs and returns the failure of an import.
func importError(volume *logv1.DesiredVolume, cause error, log io.Writer) error {
	err := fmt.Errorf("can't import %s: %w", volume.TakeOver, storage.WrapDiskFull(cause, storage.ErrDiskFull))
	fmt.Fprintf(log, "failed: %v\n", err)
	return err
}

// surveyOriginal checks and measures the original of a disk.
func (v *vm) surveyOriginal(ctx context.Context, assignment *logv1.Assignment, disk *importedDisk, log io.Writer) (err error) {
	name := disk.volume.TakeOver
	if err := v.h.checkImportIsCurrent(assignment, name, disk.path); err != nil {
		return err
	}
	if err := v.h.checkOriginalIsMounted(assignment.Name, name, assignment.TakeOver); err != nil {
		return err
	}
	if err := v.checkInnerShares(assignment, disk); err != nil {
		return err
	}

	fmt.Fprintf(log, "checking %s\n", name)
	report := throttled(log)
	disk.survey, err = original.Inspect(ctx, disk.path, original.Options{
		Progress: func(survey original.Survey) { report("checking %s: %d files\n", name, survey.Files) },
	})
	if err != nil {
		return err
	}

	isImage := !bootspec.OriginOf(assignment.Spec, disk.volume.Disk).IsShare()
	if isImage != disk.survey.IsImage {
		return errors.New("a share must be a directory, and an image a regular file")
	}
	if err := checkStillHasFiles(assignment, disk); err != nil {
		return err
	}
	return checkNotInUse(disk.survey)
}

// checkStillHasFiles refuses a directory that has lost all its files since the user confirmed the import. It may be a bare
// mount point, which only has the directories that systemd-tmpfiles creates.
func checkStillHasFiles(assignment *logv1.Assignment, disk *importedDisk) error {
	for _, planned := range assignment.Spec.GetFlake().GetImports() {
		hasShrunk := planned.Path == disk.volume.TakeOver && uint64(disk.survey.Files) < planned.FileCount
		if hasShrunk && !containsFile(disk.path) {
			return advice.MountOriginal.For(fmt.Errorf("it had %d files and directories when the import was planned, and has no file now", planned.FileCount))
		}
	}
	return nil
}

func checkNotInUse(survey original.Survey) error {
	if survey.InUse == "" {
		return nil
	}
	return advice.EndUse.For(errors.New(survey.InUse))
}

// throttled returns a function that writes a line of progress, at most once a second.
func throttled(log io.Writer) func(format string, args ...any) {
	last := time.Now()
	return func(format string, args ...any) {
		if time.Since(last) >= time.Second {
			last = time.Now()
			fmt.Fprintf(log, format, args...)
		}
	}
}

// copyOriginal writes the image of a disk.
func (v *vm) copyOriginal(ctx context.Context, vmName string, disk *importedDisk, log io.Writer) error {
	name := disk.volume.TakeOver
	if err := v.h.volumes.CheckSpace(disk.survey.DataBytes); err != nil {
		return err
	}
	image, err := os.OpenFile(disk.image, os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer image.Close() // the sync reports the errors of the writes

	fmt.Fprintf(log, "copying %s\n", name)
	report := throttled(log)
	err = original.Copy(ctx, disk.path, disk.survey, image, int64(disk.volume.SizeMib<<20), func(bytes int64) {
		report("copying %s: %d of at most %d MiB\n", name, bytes>>20, disk.survey.DataBytes>>20+1)
	})
	if errors.Is(err, original.ErrTooSmall) {
		return advice.EnlargeImport.For(fmt.Errorf("the data no longer fit into %d MiB", disk.volume.SizeMib),
			vmName, name, fmt.Sprintf("%dMiB", disk.survey.SuggestedSize()>>20))
	}
	if err != nil {
		return err
	}
	return image.Sync()
}

// checkUnchanged returns an error unless the original of a disk is as it was before its copy.
func checkUnchanged(ctx context.Context, disk *importedDisk) error {
	after, err := original.Inspect(ctx, disk.path, original.Options{})
	if err != nil {
		return err
	}
	if after.Version != disk.survey.Version {
		return advice.StopWriter.For(errors.New("it has changed while it was copied"))
	}
	return checkNotInUse(after)
}

// installImport makes the image of a disk its volume. The notes come first, so that no volume exists without them.
func (v *vm) installImport(assignment *logv1.Assignment, disk *importedDisk, log io.Writer) error {
	if err := errors.Join(v.noteOriginal(assignment.Name, disk), v.noteImportedVersion(disk)); err != nil {
		return err
	}
	if err := v.h.volumes.CreateFromImage(disk.volume, disk.image); err != nil {
		return err
	}

	fmt.Fprintf(log, "copied %s to the disk %s\n", disk.volume.TakeOver, disk.volume.Disk)
	return nil
}
