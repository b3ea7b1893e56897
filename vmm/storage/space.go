package storage

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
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

// freeBytes returns how much of dir's file system an unprivileged user can still fill.
func freeBytes(dir string) (int64, error) {
	var stat unix.Statfs_t
	if err := unix.Statfs(dir, &stat); err != nil {
		return 0, fmt.Errorf("measure the free space of %s: %w", dir, err)
	}
	return int64(stat.Bavail) * stat.Bsize, nil
}

// CheckFreeSpace returns an error that wraps ErrSnapshotFull, unless dir's file system has need bytes free, plus 16 MiB.
func CheckFreeSpace(dir string, need int64) error {
	const margin = 16 << 20

	free, err := freeBytes(dir)
	if err != nil {
		return err
	}
	if free < need+margin {
		return fmt.Errorf("%w: the data may need %d MiB, and %d MiB are free: %w",
			ErrSnapshotFull, (need+margin)>>20, free>>20, unix.ENOSPC)
	}
	return nil
}

// minFreeSpace is the free disk space below which a host takes no new VMs: a twentieth of the
// disk, and at most 4 GiB.
func minFreeSpace(size uint64) uint64 { return min(size/20, 4<<30) }

// MeasureShortage returns nil if dir's file system has enough free space. An existing shortage ends
// only at 1.5 times the threshold, so that a host at the limit doesn't flap. before is the previous result, which
// stays if the file system can't be examined.
func MeasureShortage(dir string, before *logv1.DiskShortage) *logv1.DiskShortage {
	var stat unix.Statfs_t
	if unix.Statfs(dir, &stat) != nil {
		return before
	}
	free := stat.Bavail * uint64(stat.Bsize)
	threshold := minFreeSpace(stat.Blocks * uint64(stat.Bsize))
	enough := threshold + threshold/2

	if before != nil {
		if free >= enough {
			return nil
		}
		return before
	}

	if free >= threshold {
		return nil
	}
	return &logv1.DiskShortage{FreeMib: free >> 20, NeededMib: enough>>20 + 1}
}

// reservedBytes returns how much of some bytes of a volume the cluster has reserved.
func reservedBytes(desired *logv1.DesiredVolume, bytes int64) int64 {
	const noOvercommit = 1000 // in thousandths
	return bytes * noOvercommit / int64(max(desired.OvercommitMilli, noOvercommit))
}

// checkSpace returns an error unless bytes are free. Files are sparse, so the space is not reserved.
func (v *Volumes) checkSpace(bytes int64) error {
	free, err := freeBytes(v.root)
	if err != nil {
		return err
	}
	if bytes > free {
		return fmt.Errorf("the volume needs %d MiB, and %d MiB are free: %w", bytes>>20, free>>20, unix.ENOSPC)
	}
	return nil
}
