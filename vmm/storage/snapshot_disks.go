package storage

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/qcow2"
)

// savedQcow2Path returns the file of a qcow2 disk in a snapshot. That of a raw disk is at DiskPath. The name has the
// format, because a guest controls the content.
func savedQcow2Path(snapshot, disk string) string {
	return filepath.Join(snapshot, DisksDir, disk+".qcow2")
}

// IsQcow2 reports whether the file of a volume is a qcow2 image.
func (v *Volumes) IsQcow2(uid string) (bool, error) {
	record, err := v.readRecord(uid)
	if err != nil {
		return false, err
	}
	return !v.isRaw(record), nil
}

// SaveDisks copies the volumes of a paused guest into the directory of a snapshot. Of several copies, the writer's
// has each write.
func (v *Volumes) SaveDisks(ctx context.Context, snapshot string, volumes []OpenVolume) error {
	if err := os.MkdirAll(filepath.Join(snapshot, DisksDir), 0o700); err != nil {
		return err
	}

	for _, open := range volumes {
		isQcow2, err := v.IsQcow2(open.Volume)
		if err != nil {
			return fmt.Errorf("save the disk %s: %w", open.Disk, err)
		}
		saved := DiskPath(snapshot, open.Disk)
		if isQcow2 {
			saved = savedQcow2Path(snapshot, open.Disk)
		}

		if err := hostfs.CopyFile(ctx, v.DiskPath(open.Volume), saved); err != nil {
			return fmt.Errorf("save the disk %s: %w", open.Disk, err)
		}
	}
	return nil
}

// loadDisk writes a disk of a snapshot to a new, durable file, with the format and the size of an order. The volume
// may have grown since the snapshot, or become raw to get copies.
func (v *Volumes) loadDisk(ctx context.Context, snapshot, disk string, order *logv1.VolumeOrder, path string) error {
	raw := DiskPath(snapshot, disk)
	packed := savedQcow2Path(snapshot, disk)
	size := orderedBytes(order)
	wantsQcow2 := order.Format == qcow2Format

	var err error
	switch {
	case wantsQcow2 && hostfs.Exists(packed):
		err = copyQcow2(ctx, packed, path, size)
	case hostfs.Exists(packed):
		err = v.copyAsRaw(ctx, packed, path, size)
	case !wantsQcow2 && hostfs.Exists(raw):
		err = copyRaw(ctx, raw, path, size)
	default:
		return fmt.Errorf("the snapshot does not contain the disk %s of the VM", disk)
	}
	if err != nil {
		return fmt.Errorf("copy the disk %s: %w", disk, err)
	}

	if order.Replication != nil && fileSize(path) > size { // the other copies would lack the rest
		return fmt.Errorf("the disk %s has %d bytes in the snapshot, and only %d MiB in the VM", disk, fileSize(path), order.SizeMib)
	}

	// The file gets the name of the volume by a rename, which must not survive a power cut without the data.
	return durable.SyncFile(path)
}

func copyRaw(ctx context.Context, from, to string, size int64) error {
	if err := hostfs.CopyFile(ctx, from, to); err != nil {
		return err
	}
	return os.Truncate(to, max(size, fileSize(to)))
}

func copyQcow2(ctx context.Context, from, to string, size int64) error {
	if err := hostfs.CopyFile(ctx, from, to); err != nil {
		return err
	}

	f, err := os.OpenFile(to, os.O_RDWR|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	return errors.Join(qcow2.Grow(f, size), f.Close())
}

func (v *Volumes) copyAsRaw(ctx context.Context, from, to string, size int64) error {
	packed, err := os.OpenFile(from, os.O_RDONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	defer packed.Close()

	raw, err := os.OpenFile(to, os.O_RDWR|os.O_CREATE|os.O_EXCL|unix.O_NOFOLLOW, 0o600)
	if err != nil {
		return err
	}

	err = v.unpackVolume(ctx, packed, raw, size)
	return errors.Join(err, raw.Close())
}
