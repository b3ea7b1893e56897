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

// DiskPath returns the path of a raw disk in the directory of a VM or a snapshot.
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

// FillDisk returns the Fill of a disk of a spec. With a nil store, the disk is blank even if it has a source.
func FillDisk(ctx context.Context, store *artifact.Store, d *blixardv1.Disk) Fill {
	return fillFile(func(f *os.File) error { return writeDisk(ctx, store, f, d) })
}

// FillWritableLayer returns the Fill of a writable layer. The layer gets its file system here, which is faster than in a guest.
func FillWritableLayer(d *blixardv1.Disk) Fill {
	return fillFile(func(f *os.File) error {
		if err := f.Truncate(int64(d.SizeBytes)); err != nil {
			return err
		}
		return container.FormatWritableLayer(f, int64(d.SizeBytes))
	})
}

// CreateReadOnlyDisk atomically creates a read-only disk of a spec in the directory of its VM, unless it exists.
func CreateReadOnlyDisk(ctx context.Context, store *artifact.Store, state string, d *blixardv1.Disk) error {
	path := DiskPath(state, d.Name)
	if hostfs.Exists(path) {
		return nil
	}

	if err := durable.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	f, err := durable.Create(path, 0o600)
	if err != nil {
		return err
	}
	defer f.Close()
	if err := writeDisk(ctx, store, f.File, d); err != nil {
		return err
	}
	return f.Commit()
}

func writeDisk(ctx context.Context, store *artifact.Store, f *os.File, d *blixardv1.Disk) error {
	size := int64(max(d.SizeBytes, d.Source.GetSizeBytes()))
	if d.Source != nil && store != nil {
		if err := copyArtifact(ctx, store, f, d.Source.Digest, size); err != nil {
			return err
		}
	}

	// QEMU's raw disks have whole sectors.
	return f.Truncate((size + 511) &^ 511)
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
