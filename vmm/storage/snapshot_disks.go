package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/qcow2"
)

// savedDiskPath returns the file of a disk in a snapshot. The name has the format, because a guest controls the content.
func savedDiskPath(snapshot, disk string, isQcow2 bool) string {
	if isQcow2 {
		return filepath.Join(snapshot, DisksDir, disk+".qcow2")
	}
	return filepath.Join(snapshot, DisksDir, disk+".raw")
}

// IsQcow2 reports whether the file of a volume is a qcow2 image.
func (v *Volumes) IsQcow2(uid string) (bool, error) {
	r, err := v.readRecord(uid)
	if err != nil {
		return false, err
	}
	return !v.isRaw(r), nil
}

// SaveDisks copies the volumes of a paused guest into the directory of a snapshot. Of several copies, the writer's
// has each write.
func (v *Volumes) SaveDisks(ctx context.Context, snapshot string, volumes []OpenVolume) error {
	if err := os.MkdirAll(filepath.Join(snapshot, DisksDir), 0o700); err != nil {
		return err
	}

	for _, o := range volumes {
		isQcow2, err := v.IsQcow2(o.Volume)
		if err != nil {
			return err
		}
		if err := hostfs.CopyFile(ctx, v.DiskPath(o.Volume), savedDiskPath(snapshot, o.Disk, isQcow2)); err != nil {
			return err
		}
	}
	return nil
}

// loadDisk writes a disk of a snapshot to a new, durable file, with the format and the size of an order. The volume
// may have grown since the snapshot, or become raw to get copies.
func (v *Volumes) loadDisk(ctx context.Context, snapshot, disk string, o *logv1.VolumeOrder, path string) error {
	var (
		raw        = savedDiskPath(snapshot, disk, false)
		packed     = savedDiskPath(snapshot, disk, true)
		size       = int64(o.SizeMib) << 20
		wantsQcow2 = o.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2
		err        error
	)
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

	if o.Replication != nil && fileSize(path) > size { // the other copies would lack the rest
		return fmt.Errorf("the disk %s has %d bytes in the snapshot, and only %d MiB in the VM", disk, fileSize(path), o.SizeMib)
	}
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
	defer raw.Close()

	isImage, err := unpackImage(ctx, packed, raw, size, v.checkSpace)
	if err != nil {
		return err
	}
	if !isImage {
		return fmt.Errorf("%s is not a qcow2 image", from)
	}
	return raw.Truncate(size)
}

// fileSize returns the size of a file, or 0 if it can't be examined.
func fileSize(path string) int64 {
	info, err := os.Lstat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// padFile durably appends zeros to a file that is smaller than size.
func padFile(path string, size int64) error {
	if fileSize(path) >= size {
		return nil
	}
	if err := os.Truncate(path, size); err != nil {
		return err
	}
	return durable.SyncFile(path)
}

// hasSameContent reports whether two files are readable and equal.
func hasSameContent(ctx context.Context, a, b string) bool {
	return fileSize(a) == fileSize(b) && hasBlocksOf(ctx, a, b) && hasBlocksOf(ctx, b, a)
}

// hasBlocksOf reports whether a file has each block of another one that is not all zeros.
func hasBlocksOf(ctx context.Context, path, other string) bool {
	file, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer file.Close()
	source, err := os.OpenFile(other, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return false
	}
	defer source.Close()

	var got bytes.Buffer
	err = hostfs.EachBlock(ctx, source, fileSize(other), func(at int64, want []byte) error {
		got.Reset()
		if _, err := got.ReadFrom(io.NewSectionReader(file, at, int64(len(want)))); err != nil {
			return err
		}
		if !bytes.Equal(got.Bytes(), want) {
			return errors.New("the files differ")
		}
		return nil
	})
	return err == nil
}
