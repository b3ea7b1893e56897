package storage

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"golang.org/x/sys/unix"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/artifact"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// Disk is a raw disk image that a hypervisor attaches to its guest.
type Disk struct {
	Name, Path string
	ReadOnly   bool
	Bytes      int64 // as the guest sees it
	// Limits in bytes and operations per second; 0 is unlimited.
	BytesPerSecond, OpsPerSecond uint64
	// Server names the block server of a replicated disk. The executor then sets its NBD Socket, or replaces Path.
	Server, Socket string
}

// ErrDiskFull means that the host has no space for a disk or a volume.
var ErrDiskFull = errors.New("not enough disk space for a disk of the VM: free space on the host")

// DiskPath returns the path of a raw disk in the directory of a VM or a snapshot.
func DiskPath(state, name string) string { return filepath.Join(state, DisksDir, name+".raw") }

var validDiskName = regexp.MustCompile(`^[a-z0-9-]{1,20}$`)

const (
	maxDiskMiB  = 1 << 34
	sectorBytes = 512
)

// CheckDisk validates a disk's name and size.
func CheckDisk(disk *blixardv1.Disk) error {
	switch {
	case !validDiskName.MatchString(disk.Name):
		return fmt.Errorf("a disk's name must be 1 to 20 of a-z, 0-9 and -, not %.80q", disk.Name)
	case disk.Source == nil && disk.SizeMiB() == 0:
		return fmt.Errorf("disk %s has neither a source nor a size", disk.Name)
	case disk.SizeMiB() > maxDiskMiB:
		return fmt.Errorf("disk %s: a size of %d MiB is out of range", disk.Name, disk.SizeMiB())
	case disk.SizeMiB() > 0 && disk.SizeBytes < disk.Source.GetSizeBytes():
		return fmt.Errorf("disk %s: its source has %d bytes, more than the size of %d MiB", disk.Name, disk.Source.SizeBytes, disk.SizeMiB())
	}
	return nil
}

// FillDisk returns the Fill of a disk of a spec. With a nil store, the disk is blank even if it has a source.
func FillDisk(ctx context.Context, store *artifact.Store, d *blixardv1.Disk) Fill {
	return fillFile(func(f vfs.File) error { return writeDisk(ctx, store, osFile(f), d) })
}

// CreateReadOnlyDisk atomically creates a read-only disk of a spec in the directory of its VM, unless it exists.
func CreateReadOnlyDisk(ctx context.Context, store *artifact.Store, state string, disk *blixardv1.Disk) error {
	path := DiskPath(state, disk.Name)
	if exists, err := vfs.Exists(vfs.OS, path); err != nil || exists {
		return err
	}

	if err := durable.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	file, err := durable.Create(path, 0o600)
	if err != nil {
		return err
	}
	defer file.Close() // discards the file, unless Commit has synced it

	if err := writeDisk(ctx, store, file.File, disk); err != nil {
		return err
	}
	return file.Commit()
}

func writeDisk(ctx context.Context, store *artifact.Store, file *os.File, disk *blixardv1.Disk) error {
	size := int64(max(disk.SizeBytes, disk.Source.GetSizeBytes()))
	if disk.Source != nil && store != nil {
		if err := copyArtifact(ctx, store, file, disk.Source.Digest, size); err != nil {
			return err
		}
	}

	// QEMU's raw disks have whole sectors.
	sectors := (size + sectorBytes - 1) / sectorBytes
	return file.Truncate(sectors * sectorBytes)
}

// copyArtifact copies an artifact into a raw disk, by reflink if possible and otherwise as a sparse
// copy. A qcow2 image is converted. Image formats are detected only here.
func copyArtifact(ctx context.Context, store *artifact.Store, to *os.File, digest string, size int64) error {
	from, err := store.Open(ctx, digest)
	if err != nil {
		return err
	}
	defer from.Close()

	skipSpaceCheck := func(int64) error { return nil }
	isImage, err := unpackImage(ctx, from, to, size, skipSpaceCheck)
	if err != nil || isImage {
		return err
	}

	if err := unix.IoctlFileClone(int(to.Fd()), int(from.Fd())); err == nil {
		return nil
	}
	return copySparse(ctx, to, from)
}

// copySparse copies a stream to an empty file, and leaves holes for zeros. The caller sets the size of the file.
func copySparse(ctx context.Context, to *os.File, from io.Reader) error {
	buf := make([]byte, 1<<20)
	offset := int64(0)
	for {
		if err := ctx.Err(); err != nil {
			return err
		}

		// The last read returns data together with an error.
		length, readErr := io.ReadFull(from, buf)
		if err := writeNonZero(to, buf[:length], offset); err != nil {
			return err
		}
		offset += int64(length)

		if readErr == io.EOF || readErr == io.ErrUnexpectedEOF {
			return nil
		}
		if readErr != nil {
			return readErr
		}
	}
}

// writeNonZero writes data at an offset, except for the blocks that are all zeros.
func writeNonZero(to *os.File, data []byte, offset int64) error {
	const blockBytes = 64 << 10
	for block := range slices.Chunk(data, blockBytes) {
		if !hostfs.IsZero(block) {
			if _, err := to.WriteAt(block, offset); err != nil {
				return err
			}
		}
		offset += int64(len(block))
	}
	return nil
}
