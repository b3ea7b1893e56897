package runner

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/runner/isolate"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// takeOverVolumes creates the volumes of an assignment that begin with a directory of microvm.nix's host module. It runs
// outside of the VM's queue, and no start succeeds before its end. The copy is in the trash, so a crash leaves nothing.
func (v *vm) takeOverVolumes(ctx context.Context, assignment *logv1.Assignment, runner *logv1.Runner) error {
	assignment = logv1.Shallow(assignment)
	assignment.Runner = runner
	assignment.Volumes = slices.DeleteFunc(slices.Clone(assignment.Volumes), func(mount *logv1.VolumeConfig) bool {
		return !bootspec.HasOwnDisk(assignment.Spec, mount.Disk)
	})

	i := slices.IndexFunc(assignment.Volumes, func(mount *logv1.VolumeConfig) bool {
		return mount.GetVolume().GetTakeOver() != "" && v.h.volumes.IsNew(mount.Volume)
	})
	if i < 0 || runner == nil {
		return nil
	}

	stream, err := v.h.openMicrovmDirectory(ctx, assignment.Volumes[i].Volume.TakeOver)
	if err != nil {
		return err
	}
	defer stream.Close()

	copied, err := os.MkdirTemp(v.h.paths.trashDir(), "copy-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(copied) }() // the next daemon empties the trash

	if err := storage.ReceiveDirectory(copied, stream, &storage.NixDirectory{Hypervisor: v.h.nix.User}); err != nil {
		return fmt.Errorf("copy the VM's disks: %w", storage.WrapDiskFull(err, storage.ErrDiskFull))
	}
	return v.splitIntoVolumes(ctx, assignment, copied)
}

// splitIntoVolumes moves each image in a directory to its volume, and all other files to the VM's working directory.
func (v *vm) splitIntoVolumes(ctx context.Context, assignment *logv1.Assignment, dir string) error {
	// All images are checked first, because the user may run the original again before another attempt.
	images := slices.DeleteFunc(slices.Clone(assignment.Volumes), isDirectoryMount)
	var names []string
	for _, image := range images {
		file := filepath.Join(dir, image.Disk)
		if err := errors.Join(checkImageName(image.Disk), storage.CheckImageFits(image.Volume, file)); err != nil {
			return err
		}
		names = append(names, image.Disk)
	}

	if err := checkImagesExist(dir, slices.Concat(names, nix.VolumeImages(assignment.Runner.StorePath))); err != nil {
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
	fill := func(path string) error {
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
	return fill(v.paths.WorkDir())
}

// openMicrovmDirectory opens the directory of a VM of microvm.nix's host module.
func (h *Host) openMicrovmDirectory(ctx context.Context, dir string) (io.ReadCloser, error) {
	resolved, err := filepath.EvalSymlinks(dir)
	if err != nil {
		return nil, fmt.Errorf("take over %s: %w", dir, err)
	}
	if !h.mayTakeOver(resolved) {
		return nil, isolate.AllowedPaths(h.cfg.AllowPaths).Refusal("the directory to take over", resolved)
	}

	checkUnused := func() error {
		if err := checkServiceIsOff(ctx, "microvm@"+filepath.Base(dir)+".service"); err != nil {
			return err
		}
		return storage.CheckDisksUnlocked(resolved) // a user can start the runner without its service
	}
	if err := checkUnused(); err != nil {
		return nil, fmt.Errorf("can't take over %s: %w", dir, err)
	}

	reader, writer := io.Pipe()
	go func() {
		const isNix = true
		writer.CloseWithError(storage.SendDirectory(ctx, resolved, isNix, writer, checkUnused))
	}()
	return reader, nil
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

// checkServiceIsOff fails if a service of systemd runs, or starts at the next boot.
func checkServiceIsOff(ctx context.Context, service string) error {
	out, err := exec.CommandContext(ctx, "systemctl", "show", "--property=ActiveState,UnitFileState,WantedBy,RequiredBy", service).Output()
	if err != nil {
		if hasSystemd := hostfs.Exists("/run/systemd/system"); !hasSystemd {
			return nil
		}
		return fmt.Errorf("systemctl show %s: %w", service, err)
	}

	property := map[string]string{}
	for line := range strings.Lines(string(out)) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), "=")
		property[name] = value
	}

	if state := property["ActiveState"]; state != "inactive" && state != "failed" {
		return fmt.Errorf("the service %[1]s is %[2]s, so the VM would run twice; stop it with 'systemctl stop %[1]s'", service, state)
	}

	isEnabled := strings.HasPrefix(property["UnitFileState"], "enabled")
	isWanted := property["WantedBy"] != "" || property["RequiredBy"] != "" // NixOS enables it by Wants=
	if isEnabled || isWanted {
		return fmt.Errorf("the service %s is enabled, so the VM would run twice after a reboot; "+
			"set autostart = false in microvm.vms, or remove the VM from microvm.autostart", service)
	}
	return nil
}
