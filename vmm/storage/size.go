package storage

import (
	"errors"
	"fmt"

	"github.com/blixard/blixard/proto/advice"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The file of a disk only grows, so a file that is smaller than it was has lost data. Such a file is not used, not
// copied and above all not grown: a guest would take the zeros for a new disk, and format it.
//
// Each file has a recorded size: in the label of its volume, which an orphaned disk passes on to orphan.json.
// A size is recorded only after the file was synced, so at any time, also after a power cut:
//
//	recorded size <= size of an undamaged file

// ErrShrunk means that the file of a disk is smaller than it was.
var ErrShrunk = errors.New("the file is smaller than it was")

// CheckSize returns ErrShrunk if path is a regular file with fewer bytes than were recorded. The caller finds other
// problems when it opens the file.
func CheckSize(fsys vfs.FS, path string, recorded int64) error {
	size, err := regularSize(fsys, path)
	if size == notRegular || size >= recorded {
		return err
	}

	// The path occurs only once, because the cluster shortens a message that it quotes.
	return fmt.Errorf("%w (%d bytes); put it back, or accept the loss with 'truncate -s %d %s'", ErrShrunk, size, recorded, advice.Word(path))
}

// SizeToRecord returns the size of a file that has grown beyond its recorded size, after making that size durable.
// Otherwise it returns the recorded size, also for a missing file or a directory.
func SizeToRecord(fsys vfs.FS, path string, recorded int64) (int64, error) {
	size, err := regularSize(fsys, path)
	if size <= recorded {
		return recorded, err
	}

	// Without the sync, a power cut could take back the growth but not its record, and the file would count as shrunk.
	file, err := fsys.OpenRead(path)
	if err != nil {
		return recorded, err
	}
	defer file.Close()

	if err := file.Sync(); err != nil {
		return recorded, err
	}
	return size, nil
}

// CheckSize returns ErrShrunk if the file of a volume is smaller than it was, with or without copies. Any goroutine
// may call it.
func (v *Volumes) CheckSize(uid string) error {
	if err := v.checkRecordedSize(uid); err != nil {
		return err
	}
	return v.compareSize(uid)
}

// compareSize is CheckSize, without the remedies.
func (v *Volumes) compareSize(uid string) error {
	recorded, err := v.recordedSize(uid)
	if err != nil {
		return err
	}
	return CheckSize(v.sys, v.DiskPath(uid), recorded)
}

// recordedSize returns the size in the label of a volume.
func (v *Volumes) recordedSize(uid string) (int64, error) {
	label, err := v.readLabel(uid)
	return int64(label.GetSizeBytes()), err
}

// checkRecordedSize returns ErrShrunk, with the remedies, if the only file with a volume's data is smaller than it was.
func (v *Volumes) checkRecordedSize(uid string) error {
	label, err := v.readLabel(uid)
	if err != nil || hasHadServer(label) {
		return err
	}
	shrunk := CheckSize(v.sys, v.DiskPath(uid), int64(label.GetSizeBytes()))
	if !errors.Is(shrunk, ErrShrunk) {
		return shrunk
	}

	record, recordErr := v.readRecord(uid)
	isReplicated, keyErr := v.isReplicated(uid)
	if errors.Join(recordErr, keyErr) != nil || isReplicated {
		return shrunk
	}
	if record.Owner != "" {
		return fmt.Errorf("%w; 'blixard vm start %s --new-disks %s' gives the disk up, and keeps the file",
			shrunk, record.vmName(), advice.Word(record.Disk))
	}
	return fmt.Errorf("%w; 'blixard volume delete %s' gives the volume up, and keeps the file as an orphaned disk",
		shrunk, record.Name)
}

// hasHadServer reports whether block servers have taken a volume over. They record its size, and fill a shrunk copy again.
func hasHadServer(label *logv1.CopyLabel) bool {
	return label.GetSession() != nil || label.GetPartial()
}

// recordSize stores the size of an unused volume in its label, if its file has grown.
func (v *Volumes) recordSize(desired *logv1.DesiredVolume) error {
	if isMirror(desired) {
		return nil
	}
	label, err := v.readLabel(desired.Uid)
	if err != nil || hasHadServer(label) {
		return err
	}

	recorded := int64(label.GetSizeBytes())
	size, err := SizeToRecord(v.sys, v.DiskPath(desired.Uid), recorded)
	if err != nil || size == recorded {
		return err
	}

	err = v.storeSize(desired.Uid, size)
	if errors.Is(err, blockserver.ErrServed) {
		return nil // the first replication session is beginning
	}
	return err
}

func (v *Volumes) storeSize(uid string, size int64) error {
	return blockserver.UpdateLabel(v.sys, v.dirOf(uid), func(label *logv1.CopyLabel) (*logv1.CopyLabel, error) {
		label.SizeBytes = uint64(size)
		return label, nil
	})
}

// keepIfShrunk moves the file of a named volume that is being removed to the orphaned files, if it has shrunk. The user
// must delete such a volume to get a new one, and may still need its rest.
func (v *Volumes) keepIfShrunk(desired *logv1.DesiredVolume) error {
	isNamed := desired.Owner == ""
	isPurged := desired.Deletion.GetCause() == logv1.DeletionCause_DELETION_CAUSE_PURGED
	if !isNamed || isPurged {
		return nil
	}
	if err := v.checkRecordedSize(desired.Uid); !errors.Is(err, ErrShrunk) {
		return err
	}

	path := v.DiskPath(desired.Uid)
	if isEmpty(v.sys, path) {
		return nil
	}
	orphan, err := v.orphanOf(desired.Uid, "the volume was deleted")
	if err != nil {
		return err
	}
	return v.orphans.Add(path, orphan)
}

// checkSize returns ErrShrunk if the orphaned disk in a directory is smaller than it was.
func (l *Orphans) checkSize(disk *logv1.OrphanedDisk, dir string) error {
	isVolume := dir == l.volumes.dirOf(disk.Id)
	if isVolume {
		return l.volumes.compareSize(disk.Id)
	}

	orphan, err := readOrphan(l.sys, dir)
	if hostfs.IsUnknown(err) {
		return err
	}
	return CheckSize(l.sys, disk.Path, orphan.FileBytes)
}
