package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/guest/container"
	"github.com/blixard/blixard/vmm/storage/artifact"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Disk is a disk image that a hypervisor attaches to its guest.
type Disk struct {
	Name, Path string
	ReadOnly   bool
	Format     string // raw or qcow2
	Bytes      int64  // as the guest sees it
	// Limits in bytes and operations per second; 0 is unlimited.
	BytesPerSecond, OpsPerSecond uint64
	// Server names the block server of a replicated disk. The runner then sets its NBD Socket, or replaces Path.
	Server, Socket string
}

// ErrDiskFull means that the host has no space for a disk or a volume.
var ErrDiskFull = errors.New("not enough disk space for a disk of the VM: free space on the host")

// DiskPath returns the path of a VM's own disk.
func DiskPath(state, name string) string { return filepath.Join(state, DisksDir, name+".raw") }

// CheckDisk validates a disk's name and size.
func CheckDisk(d *blixardv1.Disk) error {
	ok := len(d.Name) >= 1 && len(d.Name) <= 20
	for _, c := range []byte(d.Name) {
		ok = ok && (c >= 'a' && c <= 'z' || c >= '0' && c <= '9' || c == '-')
	}
	switch {
	case !ok:
		return fmt.Errorf("a disk's name must be 1 to 20 of a-z, 0-9 and -, not %.80q", d.Name)
	case d.Source == nil && d.SizeMiB() == 0:
		return fmt.Errorf("disk %s has neither a source nor a size", d.Name)
	case d.SizeMiB() > 1<<34:
		return fmt.Errorf("disk %s: a size of %d MiB is out of range", d.Name, d.SizeMiB())
	case d.SizeMiB() > 0 && d.SizeBytes < d.Source.GetSizeBytes():
		return fmt.Errorf("disk %s: its source has %[3]d bytes, more than the size of %[2]d MiB", d.Name, d.SizeMiB(), d.Source.SizeBytes)
	}
	return nil
}

// CheckSpaceForImage returns an error unless the disks of an image fit when they are full. Writable layers are
// overcommitted, and don't count.
func CheckSpaceForImage(state string, image *blixardv1.BootImage) error {
	if len(image.Disks) == 0 {
		return nil
	}
	need := -int64(bootspec.WritableLayerMiB(image)) << 20
	for _, d := range image.Disks {
		need += max(int64(d.SizeBytes), int64(d.Source.GetSizeBytes()))
	}
	if err := CheckFreeSpace(state, need); err != nil {
		return WrapDiskFull(err, ErrDiskFull)
	}
	return nil
}

// CreateDisk atomically creates a VM's own disk. An existing disk holds the VM's data, and is only
// grown. With a nil store, the disk stays empty for a migration to fill.
func CreateDisk(ctx context.Context, store *artifact.Store, state string, d *blixardv1.Disk) error {
	return createDiskAt(ctx, store, DiskPath(state, d.Name), d)
}

// CreateWritableLayer is CreateDisk for a writable layer. A new layer gets its file system here, which is faster than in a guest.
func CreateWritableLayer(ctx context.Context, state string, d *blixardv1.Disk) error {
	return createDiskAt(ctx, nil, DiskPath(state, d.Name), d, container.FormatWritableLayer)
}

// RenewDisk is CreateDisk for a read-only disk whose source can change. A copy of another source is replaced.
func RenewDisk(ctx context.Context, store *artifact.Store, state string, d *blixardv1.Disk) error {
	const attribute = "user.blixard.source"
	path, digest := DiskPath(state, d.Name), make([]byte, 64)
	if n, err := unix.Lgetxattr(path, attribute, digest); err == nil && string(digest[:n]) == d.Source.Digest {
		return nil
	}
	if err := os.Remove(path); err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if err := createDiskAt(ctx, store, path, d); err != nil {
		return err
	}
	_ = unix.Lsetxattr(path, attribute, []byte(d.Source.Digest), 0) // without it, the next start copies the disk again
	return nil
}

func createDiskAt(ctx context.Context, store *artifact.Store, path string, d *blixardv1.Disk, fill ...func(disk io.WriterAt, size int64) error) (err error) {
	defer func() {
		if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EFBIG) {
			err = fmt.Errorf("%w: disk %s: %w", ErrDiskFull, d.Name, err)
		} else if err != nil {
			err = fmt.Errorf("create the disk %s: %w", d.Name, err)
		}
	}()
	if st, err := os.Lstat(path); err == nil {
		return growDisk(path, st, int64(d.SizeBytes))
	}
	if err := durable.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := durable.Create(path, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	size := int64(d.SizeBytes)
	if d.Source != nil {
		size = max(size, int64(d.Source.SizeBytes))
		if store != nil {
			if err := copyArtifact(ctx, store, f.File, d.Source.Digest, size); err != nil {
				return err
			}
		}
	}
	// QEMU's raw disks have whole sectors.
	if err := f.Truncate((size + 511) &^ 511); err != nil {
		return err
	}
	for _, write := range fill {
		if err := write(f, size); err != nil {
			return err
		}
	}
	return f.Commit()
}

// growDisk grows an existing disk to size, and never shrinks it.
func growDisk(path string, st os.FileInfo, size int64) error {
	if !st.Mode().IsRegular() {
		return fmt.Errorf("%s is not a regular file", path)
	}
	if st.Size() >= size {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_NOFOLLOW, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Truncate(size), f.Sync(), f.Close())
}

// copyArtifact copies an artifact into a raw disk, by reflink if possible and otherwise as a sparse
// copy. A qcow2 image is converted. Image formats are detected only here.
func copyArtifact(ctx context.Context, store *artifact.Store, to *os.File, digest string, size int64) error {
	from, err := store.Open(ctx, digest)
	if err != nil {
		return err
	}
	defer from.Close()
	if converted, err := unpackImage(ctx, from, to, size, func(int64) error { return nil }); converted || err != nil {
		return err
	}
	if unix.IoctlFileClone(int(to.Fd()), int(from.Fd())) == nil {
		return nil
	}
	buf := make([]byte, 1<<20)
	for at := int64(0); ; {
		if err := ctx.Err(); err != nil {
			return err
		}
		n, err := io.ReadFull(from, buf)
		for i := 0; i < n; i += 64 << 10 {
			piece := buf[i:min(n, i+64<<10)]
			if hostfs.IsZero(piece) {
				continue
			}
			if _, err := to.WriteAt(piece, at+int64(i)); err != nil {
				return err
			}
		}
		at += int64(n)
		if err == io.EOF || err == io.ErrUnexpectedEOF {
			return nil
		}
		if err != nil {
			return err
		}
	}
}
