package storage

import (
	"fmt"
	"os"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// A Nix runner creates its images itself. This file turns such files into volumes, without copying them.

// CheckImageFits returns an error if a file is larger than its volume, because a move or a mirror would lack the rest.
func CheckImageFits(desired *logv1.DesiredVolume, file string) error {
	size, isRegular := regularSize(file)
	if !isRegular {
		return nil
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
	if err := CheckImageFits(desired, file); err != nil {
		return err
	}
	if err := v.Create(desired, func(path string) error { return os.Link(file, path) }); err != nil {
		return err
	}
	return v.RemoveLink(desired.Uid, file)
}

// RemoveLink durably removes file, if it is a second name for the file of a volume.
func (v *Volumes) RemoveLink(uid, file string) error {
	// SameFile is false if one of the names is missing.
	link, _ := os.Lstat(file)
	disk, _ := os.Lstat(v.DiskPath(uid))
	if !os.SameFile(link, disk) {
		return nil
	}

	if err := os.Remove(file); err != nil {
		return err
	}
	return durable.SyncDir(filepath.Dir(file))
}

// ReplaceImage makes file the data of a volume with one copy, whose runner has deleted the previous file.
func (v *Volumes) ReplaceImage(uid, file string) error {
	next := v.DiskPath(uid) + ".replacement"
	if err := hostfs.RemoveStale(v.dirOf(uid), filepath.Base(next)); err != nil {
		return err
	}
	if err := os.Link(file, next); err != nil {
		return err
	}
	defer func() { _ = os.Remove(next) }() // the name is left only after a failure, and the next call removes it

	// The file is checked under its new name, because the hypervisor can replace the old one.
	info, err := os.Lstat(next)
	if err != nil {
		return err
	}
	if !info.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", file)
	}

	// The data are durable before the rename, so a power cut leaves the previous file or the complete new one.
	if err := durable.SyncFile(next); err != nil {
		return err
	}

	v.mu.Lock()
	defer v.mu.Unlock()

	// The list of desired volumes may be missing or older than the start, which has grown the previous file to its size.
	previous, err := os.Lstat(v.DiskPath(uid))
	if err != nil {
		return err
	}
	sizeMib := max(v.desired[uid].GetSizeMib(), uint64(previous.Size())>>20)
	if err := checkSizeFits(filepath.Base(file), info.Size(), sizeMib); err != nil {
		return err
	}

	// The recorded size is lowered before the rename. After a crash between the two, neither file counts as shrunk.
	if err := v.storeSize(uid, min(info.Size(), v.recordedSize(uid))); err != nil {
		return err
	}
	return durable.Rename(next, v.DiskPath(uid))
}

// HasDiskOf reports whether this host has an own disk of a VM, which the cluster has not deleted or given up.
func (v *Volumes) HasDiskOf(vm, disk string) bool {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, desired := range v.desired {
		isThatDisk := desired.Owner == vm && desired.Disk == disk
		isWanted := isThatDisk && !desired.Remove
		if isWanted && v.exists(desired.Uid) {
			return true
		}
	}
	return false
}
