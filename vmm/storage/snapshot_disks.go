package storage

import (
	"context"
	"fmt"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// SaveDisks copies the volumes of a paused guest into the directory of a snapshot. Of several copies, the writer's
// has each write.
func (v *Volumes) SaveDisks(ctx context.Context, snapshot string, volumes []OpenVolume) error {
	if err := v.sys.Mkdir(filepath.Join(snapshot, DisksDir), 0o700); err != nil {
		return err
	}

	for _, open := range volumes {
		if err := hostfs.CopyFile(ctx, v.sys, v.DiskPath(open.Volume), DiskPath(snapshot, open.Disk)); err != nil {
			return fmt.Errorf("save the disk %s: %w", open.Disk, err)
		}
	}
	return nil
}

// loadDisk writes a disk of a snapshot to a new, durable file, with the desired size. The volume
// may have grown since the snapshot.
func (v *Volumes) loadDisk(ctx context.Context, snapshot, disk string, desired *logv1.DesiredVolume, path string) error {
	saved := DiskPath(snapshot, disk)
	if !mayExist(v.sys, saved) {
		return fmt.Errorf("the snapshot does not contain the disk %s of the VM", disk)
	}
	if err := hostfs.CopyFile(ctx, v.sys, saved, path); err != nil {
		return fmt.Errorf("copy the disk %s: %w", disk, err)
	}

	// The file gets the name of the volume by a rename, which must not survive a power cut without the data.
	size, err := padFile(v.sys, path, desiredBytes(desired))
	if err != nil {
		return fmt.Errorf("copy the disk %s: %w", disk, err)
	}
	if desired.Replication != nil && size > desiredBytes(desired) { // the other copies would lack the rest
		return fmt.Errorf("the disk %s has %d bytes in the snapshot, and only %d MiB in the VM", disk, size, desired.SizeMib)
	}
	return nil
}
