package storage

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The file of a disk only grows, so a file that is smaller than it was has lost data. Such a file is not used, not
// copied and above all not grown: a guest would take the zeros for a new disk, and format it.
//
// Each file has a recorded size: in volume.json, in left.json, or in the record of its VM. A size is recorded only
// after the file was synced, so at any time, also after a power cut:
//
//	recorded size <= size of an undamaged file
//
// A qcow2 file grows while its guest writes, and its size is recorded again afterwards.

// ErrShrunk means that the file of a disk is smaller than it was.
var ErrShrunk = errors.New("the file is smaller than it was")

// CheckSize returns ErrShrunk if path is a regular file with fewer bytes than were recorded. The caller finds other
// problems when it opens the file.
func CheckSize(path string, recorded int64) error {
	info, err := os.Lstat(path)
	hasShrunk := err == nil && info.Mode().IsRegular() && info.Size() < recorded
	if !hasShrunk {
		return nil
	}
	return fmt.Errorf("%w: %[2]s has %[3]d of %[4]d bytes; put the complete file back, or accept the loss with 'truncate -s %[4]d %[2]s'",
		ErrShrunk, path, info.Size(), recorded)
}

// SizeToRecord returns the size of a file that has grown beyond its recorded size, after making that size durable.
// Otherwise it returns the recorded size, also for a missing file or a directory.
func SizeToRecord(path string, recorded int64) (int64, error) {
	info, err := os.Lstat(path)
	hasGrown := err == nil && info.Mode().IsRegular() && info.Size() > recorded
	if !hasGrown {
		return recorded, nil
	}

	f, err := os.OpenFile(path, os.O_RDONLY|unix.O_NOFOLLOW|unix.O_NONBLOCK, 0)
	if err != nil {
		return recorded, err
	}
	defer f.Close()
	if err := f.Sync(); err != nil {
		return recorded, err
	}
	return info.Size(), nil
}

// CheckSize returns ErrShrunk if the file of a volume is smaller than it was, with or without copies. Any goroutine
// may call it.
func (v *Volumes) CheckSize(uid string) error {
	if err := v.checkRecordedSize(uid); err != nil {
		return err
	}
	report, _ := blockserver.ReadLabel(v.dirOf(uid)) // without a readable label, volume.json counts
	return CheckSize(v.DiskPath(uid), int64(report.GetLabel().GetSizeBytes()))
}

// checkRecordedSize returns ErrShrunk if the file of a volume is smaller than volume.json records.
func (v *Volumes) checkRecordedSize(uid string) error {
	r, err := v.readRecord(uid)
	if err != nil {
		return nil // an unreadable record fails when the volume is opened
	}

	shrunk := CheckSize(v.DiskPath(uid), r.Bytes)
	switch {
	case shrunk == nil, v.isSizeInLabel(uid):
		return nil
	case blockserver.HasLabel(v.dirOf(uid)):
		return shrunk
	}
	return fmt.Errorf("%w; 'blixard volume delete %s' gives the volume up, and keeps the file as an orphaned disk", shrunk, r.Name)
}

// isSizeInLabel reports whether a block server has taken a volume over. Its label then has the size that counts,
// because a shrunk mirror is filled again.
func (v *Volumes) isSizeInLabel(uid string) bool {
	report, _ := blockserver.ReadLabel(v.dirOf(uid)) // without a readable label, volume.json counts
	label := report.GetLabel()
	return label.GetSession() != nil || label.GetWrote() != nil || label.GetPartial()
}

// recordSize stores the size of an unused volume in volume.json, if its file has grown.
func (v *Volumes) recordSize(o *logv1.VolumeOrder) error {
	if isMirror(o) || v.isSizeInLabel(o.Uid) {
		return nil
	}
	r, err := v.readRecord(o.Uid)
	if err != nil {
		return err
	}

	size, err := SizeToRecord(v.DiskPath(o.Uid), r.Bytes)
	if err != nil || size == r.Bytes {
		return err
	}
	r.Bytes = size
	return vmdir.WriteJSON(v.dirOf(o.Uid), volumeFile, r)
}

// keepIfShrunk moves the file of a volume that is being removed to the orphaned files, if it has shrunk. The user
// must delete such a volume to get a new one, and may still need its rest.
func (v *Volumes) keepIfShrunk(uid string) error {
	path := v.DiskPath(uid)
	if v.checkRecordedSize(uid) == nil || hostfs.Usage(path) == 0 {
		return nil
	}
	r, err := v.readRecord(uid)
	if err != nil {
		return err
	}
	return v.orphans.Add(path, Orphan{Disk: r.Name, Reason: "the volume was deleted", FileBytes: r.Bytes})
}

// checkSize returns ErrShrunk if the orphaned disk d in the directory dir is smaller than it was.
func (l *Orphans) checkSize(d *logv1.OrphanedDisk, dir string) error {
	if dir != l.volumes.dirOf(d.Id) {
		return CheckSize(d.Path, readOrphan(dir).FileBytes)
	}

	if l.volumes.isSizeInLabel(d.Id) {
		return l.volumes.CheckSize(d.Id)
	}
	r, _ := l.volumes.readRecord(d.Id) // without a record, no earlier size is known
	return CheckSize(d.Path, r.Bytes)  // without the advice for a volume of the cluster
}
