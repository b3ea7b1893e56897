package storage

import (
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// WrapDiskFull wraps err in sentinel if it is an out-of-space error.
func WrapDiskFull(err, sentinel error) error {
	if errors.Is(err, sentinel) {
		return err
	}
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) || errors.Is(err, unix.EFBIG) {
		return fmt.Errorf("%w: %w", sentinel, err)
	}
	return err
}

// CheckFreeSpace returns an error unless dir's file system has need bytes free, plus a margin.
func CheckFreeSpace(dir string, need int64) error {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return err
	}
	const spare = 16 << 20
	if free := int64(st.Bavail) * st.Bsize; free < need+spare {
		return fmt.Errorf("%w: the data may need %d MiB, and %d MiB are free: %w", ErrSnapshotFull, (need+spare)>>20, free>>20, unix.ENOSPC)
	}
	return nil
}

// minFreeSpace is the free disk space below which a host takes no new VMs: a twentieth of the
// disk, and at most 4 GiB.
func minFreeSpace(size uint64) uint64 { return min(size/20, 4<<30) }

// MeasureShortage returns nil if dir's file system has enough free space. An existing shortage ends
// only at 1.5 times the threshold, so that a host at the limit doesn't flap.
func MeasureShortage(dir string, before *logv1.DiskShortage) *logv1.DiskShortage {
	var st unix.Statfs_t
	if unix.Statfs(dir, &st) != nil {
		return before
	}
	free := st.Bavail * uint64(st.Bsize)
	threshold := minFreeSpace(st.Blocks * uint64(st.Bsize))
	enough := threshold + threshold/2
	if before == nil && free >= threshold || free >= enough {
		return nil
	}
	if before != nil {
		return before
	}
	return &logv1.DiskShortage{FreeMib: free >> 20, NeededMib: enough>>20 + 1}
}
