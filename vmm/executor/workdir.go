package executor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/driver"
	"github.com/blixard/blixard/vmm/driver/qemu"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/nix"
	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/blockserver/fusedisk"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A process and a Nix runner find their data in their working directory, STATE/vms/<uid>/vm. That is a symbolic link
// to the VM's directory volume, or a plain directory if the VM has none.
//
// While an instance lives, each image has its usual name there. An image with one copy is a hard link to the file of
// its volume, which package storage manages. An image with several copies is a FUSE file of its block server.
// backup_proxy.go has a third case.
//
// The links are removed before the volumes are released. So nothing replaces, moves or orphans a file with two names.

func isDirectoryMount(m *logv1.VolumeConfig) bool {
	return m.GetVolume().GetFormat() == logv1.VolumeFormat_VOLUME_FORMAT_DIRECTORY
}

// openWorkDir creates and opens the volumes of a process or a Nix runner, and shows them in the working directory.
func (v *vm) openWorkDir(ctx context.Context, boot *driver.Boot) error {
	assignment := boot.Assignment
	if err := v.checkNoImageIsHidden(assignment); err != nil {
		return err
	}
	for _, mount := range assignment.Volumes {
		if err := v.createWorkVolume(ctx, assignment, mount); err != nil {
			return fmt.Errorf("create the disk %.80s: %w", mount.Disk, storage.WrapDiskFull(err, storage.ErrDiskFull))
		}
	}

	acquire := v.h.volumes.Acquire
	if v.rec.Incoming {
		acquire = v.h.volumes.AcquireIncoming
	}
	if err := v.h.volumes.AwaitBlockServers(ctx, assignment.Volumes); err != nil {
		return err
	}
	disks, err := acquire(v.uid, assignment.Volumes)
	if err != nil {
		return err
	}
	if err := v.pointWorkDirAt(v.realWorkDir(assignment)); err != nil {
		return fmt.Errorf("prepare the VM's directory: %w", err)
	}

	for i, disk := range disks {
		if isDirectoryMount(assignment.Volumes[i]) {
			continue
		}
		if err := v.showImage(boot, assignment.Volumes[i].Volume.Uid, disk); err != nil {
			return fmt.Errorf("put the disk %s into the VM's directory: %w", disk.Name, err)
		}
	}
	if err := v.createScratchVolumes(ctx, assignment); err != nil {
		return err
	}
	return v.h.serveDisks(v.rec, boot)
}

// realWorkDir returns the directory that is the working directory for an assignment.
func (v *vm) realWorkDir(a *logv1.Assignment) string {
	i := slices.IndexFunc(a.Volumes, isDirectoryMount)
	if i < 0 {
		return v.paths.WorkDir()
	}
	return v.h.volumes.DiskPath(a.Volumes[i].Volume.Uid)
}

// checkNoImageIsHidden rejects a runner that would create an empty image, because another spec has made that image a
// volume. The cluster refuses such a spec, but only after this host has reported the volume.
func (v *vm) checkNoImageIsHidden(assignment *logv1.Assignment) error {
	if assignment.Spec.GetFlake() == nil {
		return nil
	}

	images, err := nix.VolumeImages(assignment.Runner.StorePath)
	if err != nil {
		return err
	}
	for _, image := range images {
		image = filepath.Clean(image)
		isListed := bootspec.HasOwnDisk(assignment.Spec, image) || bootspec.IsScratch(assignment.Spec, image)
		if !isListed && v.h.volumes.HasDiskOf(v.uid, image) {
			return fmt.Errorf("the image %s is a disk of the VM, and spec generation %d would start with an empty one: "+
				"return to a spec that lists it, with 'blixard vm rollback %s'", image, assignment.SpecGeneration, assignment.Name)
		}
	}
	return nil
}

// createWorkVolume creates the volume of a mount, unless it has existed.
func (v *vm) createWorkVolume(ctx context.Context, assignment *logv1.Assignment, mount *logv1.VolumeConfig) error {
	if err := checkImageName(mount.Disk); err != nil {
		return err
	}
	if mount.Directory != nil {
		if err := storage.CheckUID(mount.Directory.Uid); err != nil {
			return err
		}
	}

	dir := v.h.volumes.DiskPath(mount.Directory.GetUid())
	image := filepath.Join(dir, mount.Disk)
	isNew := v.h.volumes.IsNew(mount.Volume)
	switch {
	case !isNew && mount.Directory != nil: // a crash may have left the old name of the image
		return errors.Join(v.h.volumes.RemoveLink(mount.Volume.Uid, image), v.forgetSeenPath(image))
	case !isNew:
		return nil
	case mount.Volume.TakeOver != "":
		return fmt.Errorf("%s was not taken over yet", mount.Volume.TakeOver)
	case bootspec.OriginOf(assignment.Spec, mount.Disk) != nil: // a user has given up the imported data, and the runner formats nothing
		return v.h.volumes.Create(mount.Volume, storage.FillFormatted(ctx, mount.Volume))
	case isDirectoryMount(mount):
		return v.h.volumes.Create(mount.Volume, storage.FillDirectory)
	case mount.Directory == nil:
		return v.createBlankImage(ctx, assignment, mount)
	}

	// An earlier spec may have kept this image in the directory, so an empty one could hide its data.
	hasDirectory, err := vfs.Exists(vfs.OS, dir)
	if err != nil {
		return err
	}
	if mount.Directory.Created && !hasDirectory {
		return fmt.Errorf("the VM's earlier directory may contain this image, and is not on this host: "+
			"to start with an empty image, run 'blixard volume delete %s', and restart the VM", mount.Directory.Name)
	}
	if err := v.checkRunnerPaths([]runnerPath{{Path: image, IsReplaceable: true}}); err != nil {
		return err
	}
	if err := v.createImageFrom(ctx, assignment, mount, dir); err != nil {
		return err
	}
	return v.forgetSeenPath(image)
}

func checkImageName(name string) error {
	isFileName := filepath.IsLocal(name) && filepath.Base(name) == name && name != "."
	if !isFileName {
		return fmt.Errorf("%.80q is not the name of a file", name)
	}
	return nil
}

// createImageFrom moves the image of a mount from dir into its new volume. If dir lacks the image, the volume is blank.
func (v *vm) createImageFrom(ctx context.Context, assignment *logv1.Assignment, mount *logv1.VolumeConfig, dir string) error {
	createBlank := func() error { return v.createBlankImage(ctx, assignment, mount) }
	return v.h.volumes.TakeImage(mount.Volume, filepath.Join(dir, mount.Disk), createBlank)
}

// createBlankImage creates the volume of a mount with the commands of the VM's runner.
func (v *vm) createBlankImage(ctx context.Context, assignment *logv1.Assignment, mount *logv1.VolumeConfig) error {
	dir, err := os.MkdirTemp(v.h.paths.garbageDir(), "image-")
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // the next daemon empties the garbage

	if err := v.h.nix.FormatImage(ctx, assignment.Runner.StorePath, dir, mount.Disk); err != nil {
		return err
	}
	return v.h.volumes.CreateFromImage(mount.Volume, filepath.Join(dir, mount.Disk))
}

// pointWorkDirAt makes dir the working directory. The files of a plain directory move into a volume that succeeds it.
func (v *vm) pointWorkDirAt(dir string) error {
	work := v.paths.WorkDir()
	isLink, err := v.paths.HasDirectoryVolume()
	if err != nil {
		return err
	}
	if isLink {
		if err := os.Remove(work); err != nil {
			return err
		}
	}
	if dir == work {
		return v.h.disks.MkdirAll(work)
	}

	isPlain, err := vfs.Exists(vfs.OS, work)
	if err != nil {
		return err
	}
	if isPlain {
		if err := moveEntries(work, dir, nil); err != nil {
			return err
		}
		if err := v.moveToOrphans(work, bootspec.DirectoryDisk, "the VM's directory has other files with these names"); err != nil {
			return err
		}
	}
	return os.Symlink(dir, work)
}

// moveEntries moves the entries of a directory to another one, except the listed ones and those that exist there.
func moveEntries(from, to string, except []string) error {
	entries, err := os.ReadDir(from)
	if err != nil {
		return err
	}

	for _, entry := range entries {
		target := filepath.Join(to, entry.Name())
		exists, err := vfs.Exists(vfs.OS, target)
		if err != nil {
			return err
		}
		if exists || slices.Contains(except, entry.Name()) {
			continue
		}
		if err := durable.Rename(filepath.Join(from, entry.Name()), target); err != nil {
			return err
		}
	}
	return nil
}

// workDir describes the working directory of the recorded instance for package storage.
func (v *vm) workDir() storage.WorkDir {
	return storage.WorkDir{
		Path:    v.paths.WorkDir(),
		VM:      v.rec.Name,
		VMUID:   v.uid,
		Volumes: v.rec.Volumes,
		Links:   &v.rec.Links,
		Record:  func() error { return v.rec.writeFile(v.paths.State) },
		IsProxy: v.isProxyLink,
	}
}

// showImage links an open volume into the working directory, or adds it to the disks that block servers show there.
func (v *vm) showImage(boot *driver.Boot, volume string, disk storage.Disk) error {
	open := storage.OpenVolume{Volume: volume, Disk: disk.Name}
	if disk.Server != "" {
		if !v.h.canMountDisks() {
			return fmt.Errorf("a NixOS VM with copies needs a daemon that runs as root, and %s", fusedisk.Device)
		}
		boot.Disks = append(boot.Disks, disk)
		return v.h.volumes.FreeImageName(v.workDir(), open)
	}

	if user := v.h.nix.User; user != nil {
		if err := hostfs.SetOwnerAndMode(disk.Path, user.UID, user.GID, 0o600); err != nil {
			return err
		}
	}
	return v.h.volumes.LinkImage(v.workDir(), open)
}

// recordRunnerFiles takes note of the files that a runner has created before its hypervisor. If an image can't
// become its volume, the instance is killed, because the guest's writes would not be kept.
func (v *vm) recordRunnerFiles() {
	policy := keepSizes
	if wasStartedByThisDaemon := !v.startedAt.IsZero(); wasStartedByThisDaemon {
		policy = resetSizes
	}
	v.h.warnIfError("failed to record the shares and images of a VM", v.recordRunnerPaths(policy))

	err := v.settleImages()
	if !errors.Is(err, storage.ErrUnfitImage) {
		v.h.warnIfError("failed to settle the images of a VM; trying again at its next backup, or at its end", err)
		return
	}

	v.h.cfg.Log.Error("killing a guest whose image is not its volume", "vm", v.rec.Instance, "err", err)
	v.h.warnIfError("failed to kill the guest", v.killInstance(v.h.ctx, v.rec.Instance))
	v.sendReport()
}

// settleImages makes the images of a guest that is ready its volumes, and ends the time in which its runner may replace them.
func (v *vm) settleImages() error {
	// Such a guest counts as ready after a fixed time, when its preStart script may still run. Its images are settled at its end.
	if _, isAssumedReady := v.monitor.(qemu.Socketless); isAssumedReady {
		return nil
	}
	return v.h.volumes.SettleImages(v.workDir())
}

// findReplacedImage returns the name of an image that the runner has replaced since its start, or "".
func (v *vm) findReplacedImage() (string, error) {
	for _, open := range v.rec.Volumes {
		isReplaced, err := v.h.volumes.IsImageReplaced(v.workDir(), open)
		if err != nil {
			return "", fmt.Errorf("examine the image %s: %w", open.Disk, err)
		}
		if isReplaced {
			return open.Disk, nil
		}
	}
	return "", nil
}

// unlinkImages removes the images of an instance that has ended from its working directory. Until that has succeeded, a
// volume may lack the guest's writes, so a start, a move and a removal repeat the call.
func (v *vm) unlinkImages() error {
	if v.rec == nil {
		return nil
	}
	return errors.Join(v.removeScratchVolumes(), v.h.volumes.UnlinkImages(v.workDir()))
}
