package storage

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// WrapDiskFull wraps err in sentinel if it is an out-of-space error.
func WrapDiskFull(err, sentinel error) error {
	if isOutOfSpace(err) && !errors.Is(err, sentinel) {
		return fmt.Errorf("%w: %w", sentinel, err)
	}
	return err
}

func isOutOfSpace(err error) bool {
	return errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EFBIG)
}

// diskSpace describes a file system, in bytes. free is how much an unprivileged user can still fill.
type diskSpace struct{ free, size int64 }

func measureSpace(fsys vfs.FS, dir string) (diskSpace, error) {
	space, err := fsys.Space(dir)
	if err != nil {
		return diskSpace{}, fmt.Errorf("measure the free space: %w", err)
	}
	return diskSpace{free: space.Free, size: space.Size}, nil
}

// threshold is the free space below which a host takes no new VMs: a twentieth of the disk, and at most 4 GiB.
func (s diskSpace) threshold() int64 { return min(s.size/20, 4<<30) }

// enough is the free space at which a shortage ends.
func (s diskSpace) enough() int64 { return s.threshold() * 3 / 2 }

// SpareBytes returns how much of the free space at dir one temporary copy may take: a quarter, and nothing that guests may need.
func SpareBytes(fsys vfs.FS, dir string) (int64, error) {
	space, err := measureSpace(fsys, dir)
	return max(min(space.free/4, space.free-space.enough()), 0), err
}

// margin is the space that a snapshot or a revert must leave free.
const margin = 16 << 20

// CheckFreeSpace returns an error that wraps ErrSnapshotFull, unless dir's file system has need bytes free, plus the margin.
func CheckFreeSpace(fsys vfs.FS, dir string, need int64) error {
	space, err := measureSpace(fsys, dir)
	if err != nil {
		return err
	}
	if space.free < need+margin {
		return fmt.Errorf("%w: the data may need %d MiB, and %d MiB are free: %w",
			ErrSnapshotFull, (need+margin)>>20, space.free>>20, unix.ENOSPC)
	}
	return nil
}

// MeasureShortage returns nil if dir's file system has enough free space. An existing shortage ends
// only at 1.5 times the threshold, so that a host at the limit doesn't flap. before is the previous result, which
// stays if the file system can't be examined.
func MeasureShortage(fsys vfs.FS, dir string, before *logv1.DiskShortage) *logv1.DiskShortage {
	space, err := measureSpace(fsys, dir)
	if err != nil {
		return before
	}

	if before != nil {
		if space.free >= space.enough() {
			return nil
		}
		return before
	}

	if space.free >= space.threshold() {
		return nil
	}
	return &logv1.DiskShortage{FreeMib: uint64(space.free >> 20), NeededMib: uint64(space.enough()>>20 + 1)}
}

// reservedBytes returns how much of some bytes of a volume the cluster has reserved.
func reservedBytes(desired *logv1.DesiredVolume, bytes int64) int64 {
	const noOvercommit = 1000 // in thousandths
	return bytes * noOvercommit / int64(max(desired.OvercommitMilli, noOvercommit))
}

// CheckSpace returns an error unless there is space for a volume with some bytes of data.
func (v *Volumes) CheckSpace(bytes int64) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.checkSpace(bytes)
}

// checkSpace returns an error unless bytes are free. Files are sparse, so the space is not reserved.
// The disks that may leave the trash early count as free, and are purged only when the file really fills.
func (v *Volumes) checkSpace(bytes int64) error {
	space, err := measureSpace(v.sys, v.root)
	if err != nil {
		return err
	}
	if bytes <= space.free {
		return nil
	}

	free := space.free + sumBytes(inPurgeOrder(v.orphans.trash.all()))
	if bytes <= free {
		return nil
	}

	problem := fmt.Sprintf("the volume needs %d MiB, and %d MiB are free", bytes>>20, free>>20)
	if mib := v.orphans.trash.protectedBytes() >> 20; mib > 0 {
		problem += fmt.Sprintf("; the trash keeps %d MiB, which 'blixard disk list --trash' shows", mib)
	}
	return fmt.Errorf("%s: %w", problem, unix.ENOSPC)
}
