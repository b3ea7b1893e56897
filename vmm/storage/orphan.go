package storage

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/shim/vmdir"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

const (
	orphanFile = "orphan.json"
	orphanData = "data"

	// maxRecordBytes limits orphan.json and volume.json.
	maxRecordBytes = 64 << 10
	orphanIDDigits = 10
)

// ErrOrphan reports that an orphaned disk cannot be used or deleted.
var ErrOrphan = errors.New("the orphaned disk can't be used")

// Orphans are the orphaned files of this host: data that no VM uses here, and that no user has
// deleted:
//
//	STATE/orphaned/<id>/orphan.json   which disk of which VM it was, and why it is here
//	STATE/orphaned/<id>/data          the disk, or the directory
//
// Two more kinds stay where they are, and are listed with them: volumes that the cluster
// does not know, and snapshots that were taken after the backup from which the cluster was
// restored. Only Delete deletes any of them.
type Orphans struct {
	root, trash string
	log         *slog.Logger
	volumes     *Volumes
	snapshots   *Snapshots
	mu          sync.Mutex // held while a disk is attached or deleted
}

// NewOrphans returns the orphaned files below the directory state. From then on, volumes moves the files that it
// must keep there.
func NewOrphans(state, trash string, log *slog.Logger, volumes *Volumes, snapshots *Snapshots) *Orphans {
	orphans := &Orphans{
		root:      filepath.Join(state, "orphaned"),
		trash:     trash,
		log:       log,
		volumes:   volumes,
		snapshots: snapshots,
	}
	volumes.orphans = orphans
	return orphans
}

// Orphan describes an orphaned disk, and is stored as orphan.json.
type Orphan struct {
	VM     string    `json:"vm"`
	VMUID  string    `json:"vmUid"`
	Disk   string    `json:"disk"`
	UID    string    `json:"uid,omitempty"`
	Reason string    `json:"reason"`
	Bytes  int64     `json:"bytes"` // allocated size
	Time   time.Time `json:"time"`
	// FileBytes is the size that the file has durably had: see size.go.
	FileBytes int64 `json:"fileBytes,omitempty"`
}

// Add durably moves a file or directory to the orphaned files. Add sets the Time and the Bytes of the description.
func (l *Orphans) Add(path string, orphan Orphan) error {
	orphan.Time = time.Now().UTC()
	orphan.Bytes = hostfs.Usage(path)
	size, err := SizeToRecord(path, orphan.FileBytes)
	warnIfError(l.log, "failed to sync an orphaned disk", err)
	orphan.FileBytes = size

	id := hostfs.ShortHash(orphanIDDigits, orphan.VMUID, orphan.Disk, orphan.UID, orphan.Time.String())
	dir := filepath.Join(l.root, id)
	tmp := dir + tempSuffix

	// The description comes first. After a crash here, the data are still at path, and Recover discards tmp.
	if err := durable.MkdirAll(tmp, 0o700); err != nil {
		return fmt.Errorf("keep the disk %s: %w", orphan.Disk, err)
	}
	if err := vmdir.WriteJSON(tmp, orphanFile, orphan); err != nil {
		return fmt.Errorf("keep the disk %s: %w", orphan.Disk, errors.Join(err, os.RemoveAll(tmp)))
	}

	// After a crash from here on, Recover finds the data in tmp, and completes the call.
	data := filepath.Join(tmp, orphanData)
	if err := durable.Rename(path, data); err != nil {
		// Not RemoveAll: if only the sync has failed, the data are in tmp.
		err = errors.Join(err, os.Remove(filepath.Join(tmp, orphanFile)), os.Remove(tmp))
		return fmt.Errorf("keep the disk %s: %w", orphan.Disk, err)
	}
	warnIfError(l.log, "failed to change the owner of an orphaned disk", hostfs.ReclaimFile(data))
	if err := durable.Rename(tmp, dir); err != nil {
		return fmt.Errorf("keep the disk %s: %w", orphan.Disk, err)
	}

	l.log.Warn("keeping a disk that no VM uses: 'blixard disk list --orphaned' shows it",
		"id", id, "vm", orphan.VM, "uid", orphan.VMUID, "disk", orphan.Disk, "why", orphan.Reason)
	return nil
}

// AddAllSnapshots moves each complete snapshot to the orphaned files. No snapshot may be in progress.
func (l *Orphans) AddAllSnapshots(reason string) error {
	entries, err := os.ReadDir(l.snapshots.root)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("list the snapshots: %w", err)
	}

	for _, entry := range entries {
		if isTemporary(entry.Name()) {
			continue
		}

		dir := l.snapshots.Dir(entry.Name())
		orphan := Orphan{Disk: "snapshot " + entry.Name(), Reason: reason}
		if manifest, _, err := ReadManifest(dir); err == nil {
			orphan.VMUID = manifest.Instance.UID
		}
		if err := l.Add(dir, orphan); err != nil {
			return err
		}
	}
	return nil
}

// Recover creates the directory, and completes or discards interrupted calls of Add.
func (l *Orphans) Recover() error {
	if err := durable.MkdirAll(l.root, 0o700); err != nil {
		return err
	}

	incomplete, err := filepath.Glob(filepath.Join(l.root, "*"+tempSuffix))
	for _, tmp := range incomplete {
		if hostfs.Exists(filepath.Join(tmp, orphanData)) {
			err = errors.Join(err, durable.Rename(tmp, strings.TrimSuffix(tmp, tempSuffix)))
		} else {
			err = errors.Join(err, os.RemoveAll(tmp))
		}
	}
	return err
}

// readOrphan returns the description in a directory. If that is unreadable, Reason has the error.
func readOrphan(dir string) (orphan Orphan) {
	content, err := vmdir.ReadFile(filepath.Join(dir, orphanFile), maxRecordBytes)
	if err != nil {
		return Orphan{Reason: err.Error()}
	}
	if err := json.Unmarshal(content, &orphan); err != nil {
		orphan.Reason = err.Error()
	}
	return orphan
}

// List returns the orphaned disks of this host.
func (l *Orphans) List() (list []*logv1.OrphanedDisk, err error) {
	entries, err := os.ReadDir(l.root)
	if err != nil {
		return nil, fmt.Errorf("list the orphaned disks: %w", err)
	}

	for _, entry := range entries {
		if !entry.IsDir() || isTemporary(entry.Name()) {
			continue
		}
		if disk := l.describe(entry.Name()); disk != nil {
			list = append(list, disk)
		}
	}

	list = append(list, l.volumes.listUnknown()...)
	list = append(list, l.volumes.listSaved()...)
	list = append(list, l.snapshots.listUnknown()...)
	return list, nil
}

// describe returns the orphaned disk that Add has created with an id, or nil if Attach has made it a volume.
func (l *Orphans) describe(id string) *logv1.OrphanedDisk {
	dir := filepath.Join(l.root, id)
	data := filepath.Join(dir, orphanData)
	if isHardLinked(data) {
		return nil
	}

	orphan := readOrphan(dir)
	disk := &logv1.OrphanedDisk{
		Id:         id,
		Vm:         orphan.VM,
		VmUid:      orphan.VMUID,
		Disk:       orphan.Disk,
		Reason:     orphan.Reason,
		OrphanTime: timestamppb.New(orphan.Time),
		Path:       data,
		SizeBytes:  uint64(orphan.Bytes),
	}
	if CheckSize(data, orphan.FileBytes) != nil {
		disk.Reason += "; " + ErrShrunk.Error()
	}

	// Only a disk image has a format.
	if size, isRegular := regularSize(data); isRegular {
		disk.Format = rawFormat
		disk.SizeMib = ceilMiB(size)
	}
	return disk
}

// listUnknown returns the volumes that no desired state names.
func (v *Volumes) listUnknown() (list []*logv1.OrphanedDisk) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.revision == 0 && !v.confirmed {
		return nil // the cluster has not sent its list yet
	}

	// The files of a volume with a desired state matter only if they are another copy, which the inventory shows.
	for _, uid := range v.allUIDs() {
		if v.desired[uid] == nil || v.isOrphaned(v.listed[uid].report) {
			v.reread(uid)
		}
		if report := v.listed[uid].report; v.isOrphaned(report) {
			list = append(list, v.describeOrphan(report))
		}
	}
	return list
}

// isOrphaned reports whether a file is complete, and has neither a desired state nor a user. The report may be nil.
func (v *Volumes) isOrphaned(report *logv1.VolumeReport) bool {
	if report == nil || report.Absent || report.Arriving {
		return false
	}

	// A start can create a volume before the list has its desired state.
	if v.isInUse(report.Uid) {
		return false
	}

	// Without a fault, an error can mean that the id of the copy is unreadable.
	mayBeAnyCopy := report.Error != "" && report.Fault == logv1.FileFault_FILE_FAULT_UNSPECIFIED
	desired := v.desired[report.Uid]
	if desired != nil && (desired.CopyId == report.CopyId || mayBeAnyCopy) {
		return false
	}
	return !isHardLinked(v.DiskPath(report.Uid))
}

func (v *Volumes) describeOrphan(report *logv1.VolumeReport) *logv1.OrphanedDisk {
	orphan := v.orphanOf(report.Uid, "the cluster has no record of this volume; a restore may have replaced it")
	switch {
	case report.Replication != nil && report.Label.GetLastWriteEpoch() != nil:
		orphan.Reason = "replaced, usually by a restore or a recovery; it may contain writes that the volume does not: see 'blixard events'"
	case orphan.VMUID != "":
		orphan.Reason = "the VM was removed from this host, or has another disk now"
	}
	if report.Fault == logv1.FileFault_FILE_FAULT_SHRUNK {
		orphan.Reason += "; " + ErrShrunk.Error()
	}

	path := v.DiskPath(report.Uid)
	disk := &logv1.OrphanedDisk{
		Id:         report.Uid,
		Vm:         orphan.VM,
		VmUid:      orphan.VMUID,
		Disk:       orphan.Disk,
		Reason:     orphan.Reason,
		Path:       path,
		SizeBytes:  uint64(hostfs.Usage(path)),
		SizeMib:    report.SizeMib,
		OrphanTime: modTime(path),
	}
	if report.Format != directoryFormat {
		disk.Format = formatOrRaw(report.Format)
	}
	return disk
}

// orphanOf describes the present file of a volume as an orphaned disk.
func (v *Volumes) orphanOf(uid, reason string) Orphan {
	record, _ := v.readRecord(uid) // without a record, the disk has no names
	return Orphan{
		VM:        record.vmName(),
		VMUID:     record.Owner,
		Disk:      cmp.Or(record.Disk, record.Name),
		UID:       uid,
		Reason:    reason,
		FileBytes: v.recordedSize(uid),
	}
}

// noteRemoval updates the inventory after an orphaned disk has gone, which may have been a volume.
func (v *Volumes) noteRemoval(id string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.reconcileAll(id)
	v.publishIfChanged()
}

// isHardLinked reports whether a file has a second name, which means that Attach has made it a
// volume.
func isHardLinked(path string) bool {
	info, err := os.Lstat(path)
	if err != nil || !info.Mode().IsRegular() {
		return false
	}
	stat, ok := info.Sys().(*syscall.Stat_t)
	return ok && stat.Nlink > 1
}

// listUnknown returns the snapshots that the cluster cannot use, because its backup is
// older.
func (s *Snapshots) listUnknown() (list []*logv1.OrphanedDisk) {
	s.mu.Lock()
	defer s.mu.Unlock()

	entries, err := os.ReadDir(s.root)
	warnIfError(s.log, "failed to list the snapshots", err)
	for _, entry := range entries {
		uid := entry.Name()
		isUnknown := s.keep != nil && s.keep.Unknown(uid)
		if isTemporary(uid) || !isUnknown {
			continue
		}

		dir := s.Dir(uid)
		disk := &logv1.OrphanedDisk{
			Id:         uid,
			Reason:     "the snapshot was taken after the backup from which the cluster was restored",
			Path:       dir,
			SizeBytes:  uint64(hostfs.Usage(dir)),
			OrphanTime: modTime(dir),
		}
		if manifest, _, err := ReadManifest(dir); err == nil {
			disk.VmUid = manifest.Instance.UID
		}
		list = append(list, disk)
	}
	return list
}

// find returns an orphaned disk, and the directory to remove with it.
func (l *Orphans) find(id string) (*logv1.OrphanedDisk, string, error) {
	list, err := l.List()
	if err != nil {
		return nil, "", err
	}

	for _, disk := range list {
		if disk.Id != id {
			continue
		}
		isSnapshot := filepath.Dir(disk.Path) == l.snapshots.root
		if isSnapshot {
			return disk, disk.Path, nil
		}
		return disk, filepath.Dir(disk.Path), nil
	}
	return nil, "", fmt.Errorf("%w: this host has no orphaned disk with the id %.80q", ErrOrphan, id)
}

// findUnused is like find, and fails if any process has locked the disk.
func (l *Orphans) findUnused(id string) (*logv1.OrphanedDisk, string, error) {
	disk, dir, err := l.find(id)
	if err != nil {
		return nil, "", err
	}

	if err := CheckDirUnlocked(dir); err != nil {
		return nil, "", err
	}
	if err := CheckDisksUnlocked(disk.Path); err != nil {
		return nil, "", err
	}
	return disk, dir, nil
}

// Delete deletes an orphaned disk.
func (l *Orphans) Delete(id string) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	disk, dir, err := l.findUnused(id)
	if err != nil {
		return err
	}
	if l.volumes.isSaved(disk) {
		return l.volumes.deleteSaved(disk)
	}

	trash := trashPath(l.trash, "orphan", id)
	if err := durable.Rename(dir, trash); err != nil {
		return err
	}
	l.volumes.noteRemoval(id)
	return os.RemoveAll(trash)
}

// Adopt turns an orphaned disk into a volume that the cluster has requested, without copying data. The error wraps
// ErrOrphan if the disk is unknown, has shrunk or does not match the desired state.
func (l *Orphans) Adopt(ctx context.Context, id, volume string) error {
	l.mu.Lock()
	defer l.mu.Unlock()

	disk, dir, err := l.findUnused(id)
	if err != nil {
		return err
	}
	if disk.Format == logv1.VolumeFormat_VOLUME_FORMAT_UNSPECIFIED {
		return fmt.Errorf("%w: %s is a directory or an archive, and a volume must be a disk image", ErrOrphan, disk.Path)
	}
	if err := l.checkSize(disk, dir); err != nil {
		return fmt.Errorf("%w: %w", ErrOrphan, err)
	}

	desired, unreserve, err := l.volumes.reserve(ctx, volume)
	if err != nil {
		return err
	}
	defer unreserve()

	if desired.Format != disk.Format || desired.SizeMib != disk.SizeMib {
		return fmt.Errorf("%w: the disk is %v of %d MiB, and the volume should be %v of %d MiB",
			ErrOrphan, disk.Format, disk.SizeMib, desired.Format, desired.SizeMib)
	}

	// The file keeps its old name until the volume is durable, so a crash cannot lose the data. If a crash leaves both
	// names, List skips the file.
	err = l.volumes.install(desired, func(path string) error {
		if err := os.Link(disk.Path, path); err != nil {
			return err
		}
		return fitToDesired(path, desired)
	})
	if err != nil {
		return err
	}

	warnIfError(l.log, "failed to remove the old directory of an orphaned disk that is a volume now", os.RemoveAll(dir))
	l.volumes.noteRemoval(id)
	return nil
}
