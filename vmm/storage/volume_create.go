package storage

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/guest/abi"
	"github.com/blixard/blixard/vmm/storage/blockserver"
)

// Fill creates the data of a new volume at a path: a file, or a directory. The caller syncs the data.
type Fill = func(sys System, path string) error

// FillDirectory creates an empty directory.
func FillDirectory(sys System, path string) error { return sys.Mkdir(path, 0o700) }

// fillFile returns a Fill that passes a new, empty file to write.
func fillFile(write func(vfs.File) error) Fill {
	return func(sys System, path string) error {
		f, err := sys.Open(path, os.O_CREATE|os.O_EXCL)
		if err != nil {
			return err
		}
		return errors.Join(write(f), f.Close())
	}
}

// FillBlank returns the Fill of a volume that begins without content. No other code formats a volume that a container
// mounts, and install is atomic, so such a volume has a complete file system from the moment that it exists.
func FillBlank(ctx context.Context, desired *logv1.DesiredVolume) Fill {
	if !needsFileSystem(desired) {
		return fillZeros(desired)
	}
	return FillFormatted(ctx, desired)
}

// FillFormatted returns the Fill of a volume with an empty file system.
func FillFormatted(ctx context.Context, desired *logv1.DesiredVolume) Fill {
	return func(sys System, path string) error {
		format := fillFile(func(f vfs.File) error { return sys.Format(ctx, f, desiredBytes(desired)) })
		return format(sys, path)
	}
}

// needsFileSystem reports whether a blank volume is formatted. A mirror gets the file system of its writer.
func needsFileSystem(desired *logv1.DesiredVolume) bool {
	if isMirror(desired) || desired.Format == directoryFormat {
		return false
	}
	isMountable := desired.Owner == "" || desired.Disk == bootspec.WritableLayerDisk
	return isMountable && desiredBytes(desired) >= abi.MinFormattedBytes
}

// fillZeros returns the Fill of a disk that has only zeros, or of an empty directory.
func fillZeros(desired *logv1.DesiredVolume) Fill {
	if desired.Format == directoryFormat {
		return FillDirectory
	}
	return fillFile(func(f vfs.File) error { return f.Truncate(desiredBytes(desired)) })
}

// IsNew reports whether a volume has never existed, and this host is to create it.
func (v *Volumes) IsNew(desired *logv1.DesiredVolume) bool {
	v.mu.Lock()
	defer v.mu.Unlock()
	return CheckUID(desired.GetUid()) == nil && v.isNew(v.newestDesired(desired))
}

func (v *Volumes) isNew(desired *logv1.DesiredVolume) bool {
	if desired.Arriving || isMirror(desired) {
		return false
	}

	isCreated := desired.Created || v.desired[desired.Uid].GetCreated()
	hasEverExisted := isCreated || v.hasExisted(desired) || v.mayExist(desired.Uid)
	return !hasEverExisted
}

// Create creates a desired volume of an assignment, if it is new. Other volumes can be used while fill runs.
func (v *Volumes) Create(assigned *logv1.DesiredVolume, fill Fill) error {
	desired, err := v.reserveNew(assigned)
	if err != nil {
		return err
	}
	if desired == nil {
		return nil // the volume is not new
	}
	defer v.unreserve(desired.Uid)

	err = v.install(desired, func(sys System, path string) error {
		if err := fill(sys, path); err != nil {
			return err
		}
		return fitToDesired(sys, path, desired)
	})
	if err != nil {
		return WrapDiskFull(fmt.Errorf("create the %s: %w", describe(desired), err), ErrDiskFull)
	}
	return nil
}

// reserveNew reserves a new volume, and returns its newest desired state. The result is nil if the volume is not new.
func (v *Volumes) reserveNew(assigned *logv1.DesiredVolume) (*logv1.DesiredVolume, error) {
	if err := CheckUID(assigned.GetUid()); err != nil {
		return nil, err
	}
	v.mu.Lock()
	defer v.mu.Unlock()

	desired := v.newestDesired(assigned)
	listed := v.desired[desired.Uid]
	switch {
	case !v.isNew(desired):
		return nil, nil
	case listed.GetRemove() && listed.CopyId == desired.CopyId: // no later desired state would remove it
		return nil, fmt.Errorf("the %s was deleted", describe(desired))
	case v.busy[desired.Uid] != "":
		return nil, fmt.Errorf("can't create the %s: %s", describe(desired), v.busy[desired.Uid])
	}

	v.busy[desired.Uid] = "the volume is being created"
	return desired, nil
}

// fitToDesired gives the file of a new volume its owner and its size.
func fitToDesired(sys System, path string, desired *logv1.DesiredVolume) error {
	if desired.Format == directoryFormat {
		return nil
	}

	info, err := sys.Lstat(path)
	if err != nil {
		return err
	}
	if !info.IsRegular {
		return errors.New("its source is not a regular file")
	}
	if err := sys.Reclaim(path); err != nil {
		return err
	}

	size := desiredBytes(desired)
	if info.Size < size {
		return truncate(sys, path, size)
	}
	if info.Size > size && desired.Replication != nil { // the other copies would lack the rest
		return fmt.Errorf("the file has %d MiB, and the flake or the spec has %d: correct the volume's size",
			ceilMiB(info.Size), desired.SizeMib)
	}
	return nil
}

// install atomically creates the directory of a volume. A crash before the rename leaves only a temporary directory,
// which Recover removes.
func (v *Volumes) install(desired *logv1.DesiredVolume, fill Fill) error {
	// A locked directory belongs to a creation that is still running. Any other is the rest of an earlier attempt.
	tmp := v.dirOf(desired.Uid) + tempSuffix
	if err := CheckDirUnlocked(v.sys, tmp); mayBeInUse(err) {
		return err
	}
	if err := v.sys.RemoveAll(tmp); err != nil {
		return err
	}
	if err := v.sys.Mkdir(tmp, 0o700); err != nil {
		return err
	}

	unlock, err := LockDir(v.sys, tmp)
	if err != nil {
		return errors.Join(err, v.sys.Remove(tmp))
	}
	defer unlock()
	defer removeTemporary(v.sys, tmp)

	if err := fill(v.sys, filepath.Join(tmp, volumeDisk)); err != nil {
		return err
	}
	if err := writeMetadata(v.sys, tmp, desired); err != nil {
		return err
	}

	// Without the syncs, a power cut could leave a volume that has its name, but not its data. Nothing in tmp counts
	// before the rename, so each file needs only one sync, and the directory too.
	for _, name := range []string{volumeDisk, blockserver.LabelFile, volumeFile} {
		if err := v.sys.SyncTree(filepath.Join(tmp, name)); err != nil {
			return err
		}
	}
	if err := v.sys.SyncDir(tmp); err != nil {
		return err
	}
	return durable.RenameIn(v.sys, tmp, v.dirOf(desired.Uid))
}

// writeMetadata adds all other files to the data of a new volume. The caller syncs the label and the record.
func writeMetadata(sys System, dir string, desired *logv1.DesiredVolume) error {
	info, err := sys.Lstat(filepath.Join(dir, volumeDisk))
	if err != nil {
		return err
	}

	label := firstLabel(desired)
	if !info.IsDir && !isMirror(desired) {
		label.SizeBytes = uint64(info.Size)
	}

	encoded, err := blockserver.EncodeLabel(label)
	if err != nil {
		return err
	}
	if err := writeUnsynced(sys, filepath.Join(dir, blockserver.LabelFile), encoded); err != nil {
		return err
	}

	record, err := json.Marshal(volumeRecord{
		Version:  recordVersion,
		UID:      desired.Uid,
		Name:     desired.Name,
		Format:   desired.Format,
		CopyID:   desired.CopyId,
		Arriving: desired.Arriving,
		Owner:    desired.Owner,
		Disk:     desired.Disk,
	})
	if err != nil {
		return err
	}
	if err := writeUnsynced(sys, filepath.Join(dir, volumeFile), append(record, '\n')); err != nil {
		return err
	}

	if desired.Replication == nil {
		return nil
	}
	return blockserver.CreateKey(sys, dir, sys.Random())
}

// writeUnsynced creates a file in a directory that does not count yet.
func writeUnsynced(sys System, path string, content []byte) error {
	write := fillFile(func(f vfs.File) error {
		_, err := f.WriteAt(content, 0)
		return err
	})
	return write(sys, path)
}
