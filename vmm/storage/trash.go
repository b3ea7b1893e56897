package storage

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/hostfs"
)

// The trash has the disks that this host was told to delete. Each is an orphaned disk with a period, in a directory of its own:
//
//	volumes/<uid> ──► deleted/<id> ──► (gone)    its period has ended, the host needs the space (trash_purge.go), or an admin has deleted it
//	                       └─────────► orphaned/<id>    a restore has begun, so the disk must outlast a failure
//
// Invariant: only the disks in STATE/deleted are ever purged without a request.
//
// A period counts only while a daemon runs, and by the monotonic clock. Suppose that a host without a battery boots with
// the year 1970, deletes a volume, and then gets the date from the network. The volume still has its whole day. The rest of
// each period is stored now and then, so a restart extends it by at most storeInterval.

const (
	// defaultPeriod applies if a bug has left out the period.
	defaultPeriod = 7 * 24 * time.Hour
	storeInterval = 15 * time.Minute
)

// Expiry is the part of an Orphan that only a disk in the trash needs.
type Expiry struct {
	Cause logv1.DeletionCause `json:"cause"`
	// The next four are as in logv1.Deletion.
	Disposable bool      `json:"disposable,omitempty"`
	Outdated   bool      `json:"outdated,omitempty"`
	Spare      bool      `json:"spare,omitempty"`
	Time       time.Time `json:"time,omitzero"`
	// Remaining is the rest of the period, from the moment at which the description was stored or loaded.
	Remaining time.Duration `json:"remainingNs"`
}

// outdatedSuffix ends the reason of an outdated file. Release 0.1.0 has stored that fact only there.
const outdatedSuffix = "; an old copy, which may be incomplete"

// isOutdated reports whether a deleted disk may lack writes that its volume had.
func (o Orphan) isOutdated() bool {
	cause := o.Expiry.Cause
	isSurplus := cause == logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY || cause == logv1.DeletionCause_DELETION_CAUSE_UNVERIFIED_COPY
	return isSurplus || o.Expiry.Outdated || strings.HasSuffix(o.Reason, outdatedSuffix)
}

// describeDeletion adds the facts about a deleted disk to its description for the cluster.
func (o Orphan) describeDeletion(disk *logv1.OrphanedDisk) {
	disk.Deleted = true
	disk.Outdated = o.isOutdated()
	disk.Spare = o.Expiry.Spare
	if !o.Expiry.Time.IsZero() {
		disk.OrphanTime = timestamppb.New(o.Expiry.Time)
	}

	// Each revert replaces other data of the same volume, so its file is not a copy of what a deletion leaves.
	if o.Expiry.Cause != logv1.DeletionCause_DELETION_CAUSE_REVERTED {
		disk.VolumeUid = o.UID
	}
}

var deletionReasons = map[logv1.DeletionCause]string{
	logv1.DeletionCause_DELETION_CAUSE_REQUESTED:       "deleted by a user",
	logv1.DeletionCause_DELETION_CAUSE_TEMPORARY:       "temporary, and ended with its VM or its command",
	logv1.DeletionCause_DELETION_CAUSE_REPLACED:        "replaced by a new disk after the loss of this host",
	logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY:   "an old copy; the disk has continued on another host",
	logv1.DeletionCause_DELETION_CAUSE_UNVERIFIED_COPY: "an old copy that was out of sync, and may be incomplete",
	logv1.DeletionCause_DELETION_CAUSE_NEVER_RAN:       "no guest has run with the disk",
}

// deletedAs returns the description of a disk for the trash. deletion may be nil.
func (o Orphan) deletedAs(deletion *logv1.Deletion) Orphan {
	period := time.Duration(deletion.GetKeepMs()) * time.Millisecond
	o.Expiry = &Expiry{
		Cause:      deletion.GetCause(),
		Disposable: deletion.GetDisposable(),
		Outdated:   deletion.GetOutdated(),
		Spare:      deletion.GetSpare(),
		Remaining:  cmp.Or(period, defaultPeriod),
	}
	if deletion.GetTime() != nil {
		o.Expiry.Time = deletion.Time.AsTime()
	}
	o.Project = deletion.GetProject()

	o.Reason = cmp.Or(o.Reason, deletionReasons[deletion.GetCause()], "deleted by the cluster")
	if deletion.GetOutdated() {
		o.Reason += outdatedSuffix
	}
	return o
}

// keepInTrash moves the data of a volume that is being removed to the trash. After a crash, the volume has either its
// data or only its directory, and the cluster repeats the removal.
func (v *Volumes) keepInTrash(desired *logv1.DesiredVolume) error {
	path := v.DiskPath(desired.Uid)
	isPurged := desired.Deletion.GetCause() == logv1.DeletionCause_DELETION_CAUSE_PURGED

	// isStaleRemoval has confirmed that an arriving copy has never been the volume.
	isLeftOfFailedMove := desired.Arriving && desired.Deletion.GetDisposable()
	if isPurged || isLeftOfFailedMove || isEmpty(v.sys, path) {
		return nil
	}

	// The record of a restored volume has the name under which it was staged.
	names := volumeRecord{Name: desired.Name, Owner: desired.Owner, Disk: desired.Disk}
	orphan, err := v.describeAs(names, desired.Uid, "")
	if err != nil {
		return err
	}
	return v.orphans.addToTrash(path, orphan.deletedAs(desired.Deletion))
}

// addToTrash is Add for a description with an Expiry. If the data may go early and the host's disk is completely full, they
// stay at path for the caller to delete. Otherwise no user could free any space.
func (l *Orphans) addToTrash(path string, orphan Orphan) error {
	err := l.Add(path, orphan)
	if isOutOfSpace(err) && orphan.Expiry.mayPurgeEarly() {
		l.log.Warn("a deleted disk skips the trash, because the disk of the host is full", "vm", orphan.VM, "disk", orphan.Disk)
		orphan.Bytes = hostfs.Usage(l.sys, path)
		l.recordPurge([]trashedDisk{{Orphan: orphan}})
		return nil
	}
	return err
}

// isEmpty reports whether a path is certainly missing, a file of holes, or a directory without entries.
func isEmpty(fsys vfs.FS, path string) bool {
	info, err := fsys.Lstat(path)
	if err != nil {
		return errors.Is(err, os.ErrNotExist)
	}
	if info.IsDir {
		entries, err := fsys.ReadDir(path)
		return err == nil && len(entries) == 0
	}

	// The number of blocks would not do, because ZFS counts recent writes only later.
	file, err := fsys.OpenRead(path)
	if err != nil {
		return false
	}
	defer file.Close()

	offset, err := SparseFile{file}.SkipHole(0)
	return err == nil && offset >= info.Size
}

// trashedDisk is a disk in the trash.
type trashedDisk struct {
	Orphan
	id       string
	storedAt time.Duration // by System.Uptime
}

// end returns the uptime at which the period of a disk ends.
func (d trashedDisk) end() time.Duration { return d.storedAt + d.Expiry.Remaining }

func (d trashedDisk) remaining(now time.Duration) time.Duration { return d.end() - now }

// trashIndex has the disks whose periods run. No other lock is taken while its own is held.
type trashIndex struct {
	mu     sync.Mutex
	disks  map[string]trashedDisk
	purges []purgeRecord // the oldest first
}

func (t *trashIndex) put(id string, orphan Orphan, now time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.disks[id] = trashedDisk{Orphan: orphan, id: id, storedAt: now}
}

func (t *trashIndex) get(id string) (trashedDisk, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	disk, exists := t.disks[id]
	return disk, exists
}

func (t *trashIndex) forget(id string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.disks, id)
}

func (t *trashIndex) all() []trashedDisk {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.SortedFunc(maps.Values(t.disks), func(a, b trashedDisk) int { return cmp.Compare(a.id, b.id) })
}

// protectedBytes returns the space of the disks that keep their whole period.
func (t *trashIndex) protectedBytes() (bytes int64) {
	for _, disk := range t.all() {
		if !disk.Expiry.mayPurgeEarly() {
			bytes += max(disk.Bytes, 0) // it may be unmeasured
		}
	}
	return bytes
}

// loadTrash continues the periods of an earlier daemon. A disk with a damaged description has none, and is listed as orphaned.
func (l *Orphans) loadTrash() error {
	l.loadPurges()
	entries, err := l.sys.ReadDir(l.trashDir)
	for _, entry := range entries {
		if orphan, _ := readOrphan(l.sys, filepath.Join(l.trashDir, entry.Name)); orphan.Expiry != nil {
			l.trash.put(entry.Name, orphan, l.sys.Uptime())
		}
	}
	return err
}

// TrashDir returns the directory of the trash.
func (l *Orphans) TrashDir() string { return l.trashDir }

// SweepTrash deletes the disks whose period has ended, and then those that help against a shortage, such as the one
// that the host reports. Call it every few seconds, and before a shortage is reported.
func (l *Orphans) SweepTrash(hasShortage bool) {
	for _, disk := range l.trash.all() {
		now := l.sys.Uptime()
		if disk.remaining(now) <= 0 {
			l.purge(disk, "its period has ended")
		} else if now-disk.storedAt >= storeInterval {
			l.storeRemaining(disk)
		}
	}
	l.makeRoom(0, hasShortage)
}

// storeRemaining updates the description of a disk. If that fails, a restart only extends its period.
func (l *Orphans) storeRemaining(disk trashedDisk) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, isInTrash := l.trash.get(disk.id); !isInTrash {
		return
	}

	expiry := *disk.Expiry // the index shares the old one with its readers
	now := l.sys.Uptime()
	expiry.Remaining = disk.remaining(now)
	disk.Expiry = &expiry
	l.trash.put(disk.id, disk.Orphan, now)
	dir := filepath.Join(l.trashDir, disk.id)
	warnIfError(l.log, "failed to store the period of a disk in the trash", vfs.WriteJSON(l.sys, filepath.Join(dir, orphanFile), disk.Orphan))
}

// purge deletes a disk if it is still in the trash, and reports whether that has succeeded.
func (l *Orphans) purge(disk trashedDisk, why string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()

	// An admin may be reading the file with a hypervisor.
	dir := filepath.Join(l.trashDir, disk.id)
	if _, isInTrash := l.trash.get(disk.id); !isInTrash || CheckDisksUnlocked(l.sys, filepath.Join(dir, orphanData)) != nil {
		return false
	}

	l.log.Info("deleting a disk in the trash permanently", "id", disk.id, "vm", disk.VM, "disk", disk.Disk, "why", why)
	err := l.removeDir(dir, disk.id)
	if errors.Is(err, os.ErrNotExist) { // an admin has removed it by hand
		l.trash.forget(disk.id)
	}
	warnIfError(l.log, "failed to delete a disk in the trash", err)
	return err == nil
}

// takeFromTrash ends the period of the disk in a directory, if it has one. It returns the new directory, and updates
// the path of disk. The caller holds l.mu.
func (l *Orphans) takeFromTrash(disk *logv1.OrphanedDisk, dir string) (string, error) {
	if filepath.Dir(dir) != l.trashDir {
		return dir, nil
	}

	l.trash.forget(disk.Id)
	kept := filepath.Join(l.root, disk.Id)
	if err := durable.RenameIn(l.sys, dir, kept); err != nil {
		return "", fmt.Errorf("take the disk out of the trash: %w", err)
	}
	disk.Path = filepath.Join(kept, orphanData)
	return kept, nil
}
