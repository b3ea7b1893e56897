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
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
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
//
// The disks in the trash have the same form, and also end by themselves: see trash.go.
type Orphans struct {
	sys           System
	root, garbage string
	log           *slog.Logger
	volumes       *Volumes
	snapshots     *Snapshots
	mu            sync.Mutex // held while a disk is attached or deleted

	trashDir string
	trash    trashIndex

	unfinishedMu sync.Mutex
	unfinished   []string // the temporary directories of failed calls of Add that may have the data
}

// newOrphans returns the orphaned files below the directory state. From then on, volumes moves the files that it
// must keep there.
func newOrphans(sys System, state, garbage string, log *slog.Logger, volumes *Volumes, snapshots *Snapshots) *Orphans {
	orphans := &Orphans{
		sys:       sys,
		root:      filepath.Join(state, "orphaned"),
		garbage:   garbage,
		log:       log,
		volumes:   volumes,
		snapshots: snapshots,
		trashDir:  filepath.Join(state, "deleted"),
		trash:     trashIndex{disks: map[string]trashedDisk{}},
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
	Bytes  int64     `json:"bytes"` // allocated size, or unmeasured
	Time   time.Time `json:"time"`
	// FileBytes is the size that the file has durably had: see size.go.
	FileBytes int64  `json:"fileBytes,omitempty"`
	Project   string `json:"project,omitempty"`
	// Expiry is set for a deleted disk, and counts only while that is in the trash.
	Expiry *Expiry `json:"expiry,omitempty"`
}

// unmeasured is Orphan.Bytes of a directory in the trash until the next sweep. Its removal must not hold up the other volumes.
const unmeasured = -1

// Add durably moves a file or directory to the orphaned files, or with an Expiry to the trash.
// Add sets the Time and the Bytes of the description.
func (l *Orphans) Add(path string, orphan Orphan) error {
	orphan.Time = l.sys.Now().UTC()
	orphan.Bytes = unmeasured
	if size, _ := regularSize(l.sys, path); size != notRegular || orphan.Expiry == nil {
		orphan.Bytes = hostfs.Usage(l.sys, path)
	}
	size, err := SizeToRecord(l.sys, path, orphan.FileBytes)
	warnIfError(l.log, "failed to sync an orphaned disk", err)
	orphan.FileBytes = size

	id := hostfs.ShortHash(orphanIDDigits, orphan.VMUID, orphan.Disk, orphan.UID, orphan.Time.String())
	dir := filepath.Join(l.root, id)
	if orphan.Expiry != nil {
		dir = filepath.Join(l.trashDir, id)
	}
	tmp := dir + tempSuffix

	// The description comes first. After a crash here, the data are still at path, and Recover discards tmp.
	if err := durable.MkdirAllIn(l.sys, tmp, 0o700); err != nil {
		return fmt.Errorf("keep the disk %s: %w", orphan.Disk, err)
	}
	if err := vfs.WriteJSON(l.sys, filepath.Join(tmp, orphanFile), orphan); err != nil {
		return fmt.Errorf("keep the disk %s: %w", orphan.Disk, errors.Join(err, l.sys.RemoveAll(tmp)))
	}

	// After a crash from here on, Recover finds the data in tmp, and completes the call.
	data := filepath.Join(tmp, orphanData)
	if err := durable.RenameIn(l.sys, path, data); err != nil {
		// If only the sync has failed, the data are in tmp, and keep their description.
		if mayExist(l.sys, data) {
			l.noteUnfinished(tmp)
		} else {
			err = errors.Join(err, l.sys.Remove(filepath.Join(tmp, orphanFile)), l.sys.Remove(tmp))
		}
		return fmt.Errorf("keep the disk %s: %w", orphan.Disk, err)
	}
	warnIfError(l.log, "failed to change the owner of an orphaned disk", l.sys.Reclaim(data))
	if err := durable.RenameIn(l.sys, tmp, dir); err != nil {
		l.noteUnfinished(tmp)
		return fmt.Errorf("keep the disk %s: %w", orphan.Disk, err)
	}

	if orphan.Expiry != nil {
		l.trash.put(id, orphan, l.sys.Uptime())
		l.log.Info("moved a disk to the trash", "id", id, "vm", orphan.VM, "disk", orphan.Disk, "why", orphan.Reason)
		return nil
	}
	l.log.Warn("keeping a disk that no VM uses: 'blixard disk list --orphaned' shows it",
		"id", id, "vm", orphan.VM, "uid", orphan.VMUID, "disk", orphan.Disk, "why", orphan.Reason)
	return nil
}

func (l *Orphans) noteUnfinished(tmp string) {
	l.unfinishedMu.Lock()
	defer l.unfinishedMu.Unlock()
	l.unfinished = append(l.unfinished, tmp)
}

// finishAdds completes the failed calls of Add, as the next daemon would. No caller repeats them, because the data have left
// their path. The period of such a disk in the trash begins only with the next daemon.
func (l *Orphans) finishAdds() {
	l.unfinishedMu.Lock()
	defer l.unfinishedMu.Unlock()
	l.unfinished = slices.DeleteFunc(l.unfinished, func(tmp string) bool {
		err := recoverOrphan(l.sys, tmp)
		warnIfError(l.log, "failed to list an orphaned disk", err)
		return err == nil
	})
}

// AddUnlessEmpty is Add for a path that may be missing. A path without any data is removed instead.
func (l *Orphans) AddUnlessEmpty(path string, orphan Orphan) error {
	hasData := false
	err := vfs.Walk(l.sys, path, func(file string, info vfs.Info) error {
		hasData = hasData || (info.IsRegular && !isEmpty(l.sys, file))
		return nil
	})

	// What can't be read may have data.
	if !hasData && err == nil {
		return l.sys.RemoveAll(path)
	}
	if exists, err := vfs.Exists(l.sys, path); !exists {
		return err
	}
	return l.Add(path, orphan)
}

// AddAllSnapshots moves each complete snapshot to the orphaned files. No snapshot may be in progress.
func (l *Orphans) AddAllSnapshots(reason string) error {
	entries, err := l.sys.ReadDir(l.snapshots.root)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return fmt.Errorf("list the snapshots: %w", err)
	}

	for _, entry := range entries {
		if isTemporary(entry.Name) {
			continue
		}

		dir := l.snapshots.Dir(entry.Name)
		orphan := Orphan{Disk: "snapshot " + entry.Name, Reason: reason}
		if manifest, _, err := ReadManifest(l.sys, dir); err == nil {
			orphan.VMUID = manifest.Instance.UID
		}
		if err := l.Add(dir, orphan); err != nil {
			return err
		}
	}
	return nil
}

// recover creates the directories, and completes or discards interrupted calls of Add.
func (l *Orphans) recover() error {
	return errors.Join(recoverOrphansIn(l.sys, l.root), recoverOrphansIn(l.sys, l.trashDir), l.loadTrash())
}

func recoverOrphansIn(fsys vfs.FS, root string) error {
	if err := durable.MkdirAllIn(fsys, root, 0o700); err != nil {
		return err
	}

	incomplete, err := listTemporary(fsys, root)
	for _, tmp := range incomplete {
		err = errors.Join(err, recoverOrphan(fsys, tmp))
	}
	return err
}

func recoverOrphan(fsys vfs.FS, tmp string) error {
	_, err := fsys.Lstat(filepath.Join(tmp, orphanData))
	if err == nil {
		return durable.RenameIn(fsys, tmp, strings.TrimSuffix(tmp, tempSuffix))
	}
	if errors.Is(err, os.ErrNotExist) || errors.Is(err, syscall.ENOTDIR) { // a scratch file is not a directory
		return fsys.RemoveAll(tmp)
	}
	return err
}

// readOrphan returns the description in a directory. If that is unreadable, Reason has the error.
func readOrphan(fsys vfs.FS, dir string) (orphan Orphan, _ error) {
	content, err := vfs.ReadFile(fsys, filepath.Join(dir, orphanFile), maxRecordBytes)
	if err != nil {
		return Orphan{Reason: err.Error()}, err
	}
	if err := json.Unmarshal(content, &orphan); err != nil {
		orphan.Reason = err.Error()
		orphan.Expiry = nil
		return orphan, err
	}
	return orphan, nil
}

// List returns the orphaned disks of this host, without those in the trash.
func (l *Orphans) List() ([]*logv1.OrphanedDisk, error) {
	list, err := l.ListWithTrash()
	return slices.DeleteFunc(list, func(disk *logv1.OrphanedDisk) bool { return disk.ExpireTime != nil }), err
}

// ListWithTrash returns all disks that no VM uses. Those in the trash have an ExpireTime.
func (l *Orphans) ListWithTrash() (list []*logv1.OrphanedDisk, _ error) {
	l.finishAdds()

	for _, root := range []string{l.trashDir, l.root} {
		entries, err := l.sys.ReadDir(root)
		if err != nil {
			return nil, fmt.Errorf("list the orphaned disks: %w", err)
		}

		for _, entry := range entries {
			if !entry.IsDir || isTemporary(entry.Name) {
				continue
			}
			if disk := l.describe(root, entry.Name); disk != nil {
				list = append(list, disk)
			}
		}
	}

	list = append(list, l.volumes.listUnknown()...)
	list = append(list, l.volumes.listSaved()...)
	list = append(list, l.snapshots.listUnknown()...)
	return list, nil
}

// describe returns the disk that Add has created with an id, or nil if it is gone or Adopt has made it a volume.
func (l *Orphans) describe(root, id string) *logv1.OrphanedDisk {
	dir := filepath.Join(root, id)
	data := filepath.Join(dir, orphanData)
	if len(l.volumes.findOtherNames(data)) > 0 {
		return nil
	}

	orphan, _ := readOrphan(l.sys, dir) // the reason shows the error
	disk := &logv1.OrphanedDisk{
		Id:         id,
		Vm:         orphan.VM,
		VmUid:      orphan.VMUID,
		Disk:       orphan.Disk,
		Reason:     orphan.Reason,
		OrphanTime: timestamppb.New(orphan.Time),
		Path:       data,
		SizeBytes:  uint64(max(orphan.Bytes, 0)),
		Project:    orphan.Project,
	}
	if orphan.Expiry != nil {
		orphan.describeDeletion(disk)
	}
	if root == l.trashDir && orphan.Expiry != nil {
		remaining := orphan.Expiry.Remaining
		if trashed, isCounting := l.trash.get(id); isCounting {
			remaining = trashed.remaining(l.sys.Uptime())
		}
		disk.ExpireTime = timestamppb.New(l.sys.Now().Add(remaining))
	}
	if errors.Is(CheckSize(l.sys, data, orphan.FileBytes), ErrShrunk) {
		disk.Outdated = true
		disk.Reason += "; " + ErrShrunk.Error()
	}

	// Only a disk image has a format.
	if size, _ := regularSize(l.sys, data); size != notRegular {
		disk.Format = rawFormat
		disk.SizeMib = ceilMiB(size)
	} else {
		disk.Directory = orphan.Disk == bootspec.DirectoryDisk
	}

	if !mayExist(l.sys, dir) { // a sweep has purged it meanwhile
		return nil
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

	// Of two names of one file, the list shows at most one.
	isPreferred := func(other string) bool { return v.desired[other] != nil || other > report.Uid }
	return !slices.ContainsFunc(v.findOtherNames(v.DiskPath(report.Uid)), isPreferred)
}

func (v *Volumes) describeOrphan(report *logv1.VolumeReport) *logv1.OrphanedDisk {
	orphan, _ := v.orphanOf(report.Uid, "the cluster has no record of this volume; a restore may have replaced it") // the size is unused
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
		SizeBytes:  uint64(hostfs.Usage(v.sys, path)),
		SizeMib:    report.SizeMib,
		OrphanTime: modTime(v.sys, path),
		Directory:  report.Format == directoryFormat,
	}
	if !disk.Directory {
		disk.Format = formatOrRaw(report.Format)
	}
	return disk
}

// orphanOf describes the present file of a volume as an orphaned disk.
func (v *Volumes) orphanOf(uid, reason string) (Orphan, error) {
	record, _ := v.readRecord(uid) // without a record, the disk has no names
	return v.describeAs(record, uid, reason)
}

// describeAs is orphanOf with the names in a record.
func (v *Volumes) describeAs(record volumeRecord, uid, reason string) (Orphan, error) {
	recorded, err := v.recordedSize(uid)
	return Orphan{
		VM:        record.vmName(),
		VMUID:     record.Owner,
		Disk:      cmp.Or(record.Disk, record.Name),
		UID:       uid,
		Reason:    reason,
		FileBytes: recorded,
	}, err
}

// noteRemoval updates the inventory after an orphaned disk has gone, which may have been a volume.
func (v *Volumes) noteRemoval(id string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.reconcileAll(id)
	v.publishIfChanged()
}

// otherNames returns the volumes whose file is also at a path, as after an interrupted Adopt.
func (v *Volumes) otherNames(path string) (uids []string, _ error) {
	info, err := v.sys.Lstat(path)
	if !info.IsRegular || info.Links < 2 {
		return nil, err
	}

	entries, err := v.sys.ReadDir(v.root)
	for _, entry := range entries {
		if isTemporary(entry.Name) || v.DiskPath(entry.Name) == path {
			continue
		}
		isSame, nameErr := v.isNameOf(entry.Name, path)
		err = errors.Join(err, nameErr)
		if isSame {
			uids = append(uids, entry.Name)
		}
	}
	return uids, err
}

// findOtherNames is otherNames for a list of disks, which may as well show a file twice.
func (v *Volumes) findOtherNames(path string) []string {
	uids, _ := v.otherNames(path)
	return uids
}

// checkIsOnlyName keeps two volumes from sharing the file at a path. An orphaned volume that has it too does not count.
func (v *Volumes) checkIsOnlyName(path string) error {
	uids, err := v.otherNames(path)
	if err != nil {
		return err
	}

	v.mu.Lock()
	defer v.mu.Unlock()
	for _, uid := range uids {
		if v.desired[uid] != nil {
			return fmt.Errorf("%w: it is the volume %s already", ErrOrphan, v.desired[uid].Name)
		}
	}
	return nil
}

// listUnknown returns the snapshots that the cluster cannot use, because its backup is
// older.
func (s *Snapshots) listUnknown() (list []*logv1.OrphanedDisk) {
	s.mu.Lock()
	defer s.mu.Unlock()

	entries, err := s.sys.ReadDir(s.root)
	warnIfError(s.log, "failed to list the snapshots", err)
	for _, entry := range entries {
		uid := entry.Name
		isUnknown := s.keep != nil && s.keep.Unknown(uid)
		if isTemporary(uid) || !isUnknown {
			continue
		}

		dir := s.Dir(uid)
		disk := &logv1.OrphanedDisk{
			Id:         uid,
			Reason:     "the snapshot was taken after the backup from which the cluster was restored",
			Path:       dir,
			SizeBytes:  uint64(hostfs.Usage(s.sys, dir)),
			OrphanTime: modTime(s.sys, dir),
		}
		if manifest, _, err := ReadManifest(s.sys, dir); err == nil {
			disk.VmUid = manifest.Instance.UID
		}
		list = append(list, disk)
	}
	return list
}

// find returns an orphaned disk, and the directory to remove with it.
func (l *Orphans) find(id string) (*logv1.OrphanedDisk, string, error) {
	list, err := l.ListWithTrash()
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

	if err := CheckDirUnlocked(l.sys, dir); err != nil {
		return nil, "", err
	}
	if err := CheckDisksUnlocked(l.sys, disk.Path); err != nil {
		return nil, "", err
	}
	return disk, dir, nil
}

// Delete permanently deletes an orphaned disk, or one in the trash.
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

	defer l.volumes.noteRemoval(id)
	return l.removeDir(dir, id)
}

// removeDir atomically removes the directory of a disk. The caller holds l.mu.
func (l *Orphans) removeDir(dir, id string) error {
	garbage := garbagePath(l.sys, l.garbage, "orphan", id)
	if err := durable.RenameIn(l.sys, dir, garbage); err != nil {
		return err
	}
	l.trash.forget(id)
	return l.sys.RemoveAll(garbage)
}

// Send sends the content of a disk, in the form that Volumes.Receive takes. A disk in the trash first becomes an orphaned
// one, because the copy may cause a shortage, and may then fail.
func (l *Orphans) Send(ctx context.Context, id string, archiver Archiver, send func(*logv1.VolumeData) error) error {
	disk, err := l.keepForRestore(id)
	if err != nil {
		return err
	}
	if !disk.Directory {
		return SendDisk(ctx, l.sys, disk.Path, func() error { return nil }, send)
	}

	scratch, err := CreateScratch(l.root)
	if err != nil {
		return err
	}
	defer scratch.Close()

	copied := &DirectoryCopy{Archiver: archiver, Dir: disk.Path, Scratch: scratch}
	copied.Prepare(ctx)
	if _, err := copied.Finish(ctx); err != nil {
		return err
	}
	if err := l.sys.Find(disk.Path); err != nil { // the copy may lack files
		return fmt.Errorf("%w: it was deleted meanwhile: %w", ErrOrphan, err)
	}

	archive, size, err := copied.Archive()
	if err != nil {
		return err
	}
	return SendRaw(ctx, archive, size, send)
}

// keepForRestore returns a disk that is complete, unused and not in the trash any more.
func (l *Orphans) keepForRestore(id string) (*logv1.OrphanedDisk, error) {
	l.mu.Lock()
	defer l.mu.Unlock()

	disk, dir, err := l.findUnused(id)
	if err != nil {
		return nil, err
	}
	if err := l.checkSize(disk, dir); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrOrphan, err)
	}
	_, err = l.takeFromTrash(disk, dir)
	return disk, err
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

	if err := l.volumes.checkIsOnlyName(disk.Path); err != nil {
		return err
	}

	dir, err = l.takeFromTrash(disk, dir)
	if err != nil {
		return err
	}

	// The file keeps its old name until the volume is durable, so a crash cannot lose the data. If a crash leaves both
	// names, List shows the file at most once.
	err = l.volumes.install(desired, func(sys System, path string) error {
		if err := sys.Link(disk.Path, path); err != nil {
			return err
		}
		return fitToDesired(sys, path, desired)
	})
	if err != nil {
		return err
	}

	warnIfError(l.log, "failed to remove the old directory of an orphaned disk that is a volume now", l.removeDir(dir, id))
	l.volumes.noteRemoval(id)
	return nil
}
