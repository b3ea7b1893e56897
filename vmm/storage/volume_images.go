package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A Nix runner creates its images itself. This file turns such files into volumes, without copying them. For the links
// in its working directory, see workdir.go.

// CheckImageFits returns an error if a file is larger than its volume, because a move or a mirror would lack the rest.
func CheckImageFits(fsys vfs.FS, desired *logv1.DesiredVolume, file string) error {
	size, err := regularSize(fsys, file)
	if size == notRegular {
		return err
	}
	return checkSizeFits(filepath.Base(file), size, desired.SizeMib)
}

func checkSizeFits(name string, bytes int64, sizeMib uint64) error {
	if uint64(bytes) <= sizeMib<<20 {
		return nil
	}
	return fmt.Errorf("the file %s has %d MiB, and the flake has %d: correct the volume's size", name, ceilMiB(bytes), sizeMib)
}

// CreateFromImage moves a file into a new volume. The file keeps its name until the volume is durable, so a crash
// leaves the data under one name or both.
func (v *Volumes) CreateFromImage(desired *logv1.DesiredVolume, file string) error {
	if err := CheckImageFits(v.sys, desired, file); err != nil {
		return err
	}
	if err := v.Create(desired, func(sys System, path string) error { return sys.Link(file, path) }); err != nil {
		return err
	}
	return v.RemoveLink(desired.Uid, file)
}

// TakeImage is CreateFromImage for a file that may be missing, in which case it calls createBlank.
func (v *Volumes) TakeImage(desired *logv1.DesiredVolume, file string, createBlank func() error) error {
	info, err := v.sys.Lstat(file)
	isMountPoint := err == nil && info.Size == 0 // of the block server of an earlier start
	if errors.Is(err, fs.ErrNotExist) || isMountPoint {
		return createBlank()
	}
	if err != nil {
		return err
	}
	return v.CreateFromImage(desired, file)
}

// RemoveLink durably removes file, if it is a second name for the file of a volume.
func (v *Volumes) RemoveLink(uid, file string) error {
	if isLink, err := v.isNameOf(uid, file); !isLink {
		return err
	}

	if err := v.sys.Remove(file); err != nil {
		return err
	}
	return v.sys.SyncDir(filepath.Dir(file))
}

// isNameOf reports whether a path is a name of the file of a volume.
func (v *Volumes) isNameOf(uid, path string) (bool, error) {
	other, otherErr := v.sys.Lstat(path)
	disk, diskErr := v.sys.Lstat(v.DiskPath(uid))
	for _, err := range []error{otherErr, diskErr} {
		if hostfs.IsUnknown(err) {
			return false, err
		}
	}
	return other.IsRegular && other.ID == disk.ID, nil
}

// replaceImage makes file the data of a volume with one copy. The previous file goes to the trash.
func (v *Volumes) replaceImage(uid, file string) error {
	next := v.DiskPath(uid) + ".replacement"
	if err := v.sys.RemoveAll(next); err != nil {
		return err
	}
	if err := v.sys.Link(file, next); err != nil {
		return err
	}
	defer func() { _ = v.sys.Remove(next) }() // the name is left only after a failure, and the next call removes it

	// The file is checked under its new name, because the hypervisor can replace the old one.
	info, err := v.sys.Lstat(next)
	if err != nil {
		return err
	}
	if !info.IsRegular {
		return fmt.Errorf("%s is not a regular file", file)
	}

	// The data are durable before the rename, so a power cut leaves the previous file or the complete new one.
	if err := v.sys.SyncTree(next); err != nil {
		return err
	}

	v.mu.Lock()
	defer v.mu.Unlock()

	// The list of desired volumes may be missing or older than the start, which has grown the previous file to its size.
	previous, err := v.sys.Lstat(v.DiskPath(uid))
	if err != nil {
		return err
	}
	sizeMib := max(v.desired[uid].GetSizeMib(), uint64(previous.Size)>>20)
	if err := checkSizeFits(filepath.Base(file), info.Size, sizeMib); err != nil {
		return err
	}

	if err := v.keepReplacedImage(uid); err != nil {
		return err
	}

	// The recorded size is lowered before the rename. After a crash between the two, neither file counts as shrunk.
	recorded, err := v.recordedSize(uid)
	if err != nil {
		return err
	}
	if err := v.storeSize(uid, min(info.Size, recorded)); err != nil {
		return err
	}
	return durable.RenameIn(v.sys, next, v.DiskPath(uid))
}

// replacedImagePeriod is how long the trash keeps an image that a runner has replaced.
const replacedImagePeriod = 24 * time.Hour

// keepReplacedImage gives the file of a volume a second name in the trash, so that the volume is never without a file.
func (v *Volumes) keepReplacedImage(uid string) error {
	if isEmpty(v.sys, v.DiskPath(uid)) {
		return nil
	}
	orphan, err := v.orphanOf(uid, "the VM's runner has replaced this image at a start")
	if err != nil {
		return err
	}

	previous := v.DiskPath(uid) + ".previous"
	if err := v.sys.RemoveAll(previous); err != nil {
		return err
	}
	if err := v.sys.Link(v.DiskPath(uid), previous); err != nil {
		return err
	}
	defer removeTemporary(v.sys, previous)

	// As after a revert, the volume continues with other data, and the file may go early if the host needs the space.
	deletion := &logv1.Deletion{Cause: logv1.DeletionCause_DELETION_CAUSE_REVERTED, KeepMs: uint32(replacedImagePeriod.Milliseconds())}
	return v.orphans.addToTrash(previous, orphan.deletedAs(deletion))
}

// HasDiskOf reports whether this host has an own disk of a VM, which the cluster has not deleted or given up.
func (v *Volumes) HasDiskOf(vm, disk string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, desired := range v.desired { // any order: a VM has one disk with that name
		isThatDisk := desired.Owner == vm && desired.Disk == disk
		isWanted := isThatDisk && !desired.Remove
		if isWanted && v.mayExist(desired.Uid) {
			return true
		}
	}
	return false
}
