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

// NewOrphans returns the orphaned files below the directory state.
func NewOrphans(state, trash string, log *slog.Logger, v *Volumes, s *Snapshots) *Orphans {
	l := &Orphans{root: filepath.Join(state, "orphaned"), trash: trash, log: log, volumes: v, snapshots: s}
	v.orphans = l
	return l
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
	// Qcow2MiB is the size of the disk in a qcow2 image, and 0 for another file.
	Qcow2MiB uint64 `json:"qcow2MiB,omitempty"`
}

// Add moves a file or directory to the orphaned files.
func (l *Orphans) Add(path string, r Orphan) error {
	r.Time, r.Bytes = time.Now().UTC(), hostfs.Usage(path)
	size, err := SizeToRecord(path, r.FileBytes)
	warnIfError(l.log, "failed to sync an orphaned disk", err)
	r.FileBytes = size

	id := hostfs.ShortHash(10, r.VMUID, r.Disk, r.UID, r.Time.String())
	dir := filepath.Join(l.root, id)
	tmp := dir + tempSuffix
	if err := durable.MkdirAll(tmp, 0o700); err != nil {
		return err
	}
	if err := vmdir.WriteJSON(tmp, orphanFile, r); err != nil {
		return errors.Join(err, os.RemoveAll(tmp)) // the data is not in there yet
	}
	data := filepath.Join(tmp, orphanData)
	if err := durable.Rename(path, data); err != nil {
		return fmt.Errorf("keep the disk %s: %w", r.Disk, errors.Join(err, os.Remove(filepath.Join(tmp, orphanFile)), os.Remove(tmp)))
	}
	if err := hostfs.ReclaimFile(data); err != nil {
		warnIfError(l.log, "failed to change the owner of an orphaned disk", err)
	}
	if err := durable.Rename(tmp, dir); err != nil {
		return err
	}
	l.log.Warn("keeping a disk that no VM uses: 'blixard disk list --orphaned' shows it", "id", id, "vm", r.VM, "uid", r.VMUID, "disk", r.Disk, "why", r.Reason)
	return nil
}

// AddAllSnapshots moves each complete snapshot to the orphaned files. No snapshot may be in progress.
func (l *Orphans) AddAllSnapshots(reason string) error {
	entries, err := os.ReadDir(l.snapshots.root)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}

	for _, e := range entries {
		if filepath.Ext(e.Name()) == tempSuffix {
			continue
		}

		dir := l.snapshots.Dir(e.Name())
		r := Orphan{Disk: "snapshot " + e.Name(), Reason: reason}
		if manifest, _, err := ReadManifest(dir); err == nil {
			r.VMUID = manifest.Instance.UID
		}
		if err := l.Add(dir, r); err != nil {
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
func readOrphan(dir string) (r Orphan) {
	if b, err := vmdir.ReadFile(filepath.Join(dir, orphanFile), 64<<10); err != nil {
		r.Reason = err.Error()
	} else if err := json.Unmarshal(b, &r); err != nil {
		r.Reason = err.Error()
	}
	return r
}

// List returns the orphaned disks of this host.
func (l *Orphans) List() (list []*logv1.OrphanedDisk, err error) {
	entries, err := os.ReadDir(l.root)
	if err != nil {
		return nil, err
	}
	for _, e := range entries {
		dir := filepath.Join(l.root, e.Name())
		if !e.IsDir() || filepath.Ext(dir) == tempSuffix {
			continue
		}
		r := readOrphan(dir)
		data := filepath.Join(dir, orphanData)
		d := &logv1.OrphanedDisk{
			Id: e.Name(), Vm: r.VM, VmUid: r.VMUID, Disk: r.Disk, Reason: r.Reason, OrphanTime: timestamppb.New(r.Time), Path: data, SizeBytes: uint64(r.Bytes),
		}
		st, err := os.Lstat(data)
		if isHardLinked(st) {
			continue
		}
		if CheckSize(data, r.FileBytes) != nil {
			d.Reason += "; " + ErrShrunk.Error()
		}
		if err == nil && st.Mode().IsRegular() {
			d.Format = logv1.VolumeFormat_VOLUME_FORMAT_RAW
			d.SizeMib = uint64(st.Size()+1<<20-1) >> 20
		}
		if r.Qcow2MiB > 0 {
			d.Format = logv1.VolumeFormat_VOLUME_FORMAT_QCOW2
			d.SizeMib = r.Qcow2MiB
		}
		list = append(list, d)
	}
	list = append(list, l.volumes.listUnknown()...)
	list = append(list, l.volumes.listSaved()...)
	return append(list, l.snapshots.listUnknown()...), nil
}

// ConfirmOrders records that the cluster has sent all its orders. A host that has never had a volume gets
// none, although it can have the volumes of the node that it was before.
func (v *Volumes) ConfirmOrders() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.confirmed = true
}

// listUnknown returns the volumes that no order names.
func (v *Volumes) listUnknown() (list []*logv1.OrphanedDisk) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.revision == 0 && !v.confirmed {
		return nil // the cluster has not sent its list yet
	}

	// The files of a volume with an order matter only if they are another copy, which the inventory shows.
	for _, uid := range v.allUIDs() {
		if v.orders[uid] == nil || v.isOrphaned(v.listed[uid].report) {
			v.reread(uid)
		}
		if r := v.listed[uid].report; v.isOrphaned(r) {
			list = append(list, v.describeOrphan(r))
		}
	}
	return list
}

// isOrphaned reports whether a file is complete, and has neither an order nor a user. The report may be nil.
func (v *Volumes) isOrphaned(r *logv1.VolumeReport) bool {
	if r == nil || r.Absent || r.Arriving {
		return false
	}
	// A start can create a volume before the list has its order.
	if v.isOpen(r.Uid) || v.busy[r.Uid] != "" {
		return false
	}

	// Without a fault, an error can mean that the id of the copy is unreadable.
	mayBeAnyCopy := r.Error != "" && r.Fault == logv1.FileFault_FILE_FAULT_UNSPECIFIED
	if o := v.orders[r.Uid]; o != nil && (o.Copy == r.Copy || mayBeAnyCopy) {
		return false
	}

	info, _ := os.Lstat(v.DiskPath(r.Uid))
	return !isHardLinked(info)
}

func (v *Volumes) describeOrphan(r *logv1.VolumeReport) *logv1.OrphanedDisk {
	orphan := v.orphanOf(r.Uid, "the cluster has no record of this volume")
	switch {
	case r.Replication != nil && r.Label.GetWrote() != nil:
		orphan.Reason = "an earlier writer of this volume, which may be older or newer than the present one: see 'blixard events'"
	case orphan.VMUID != "":
		orphan.Reason = "the VM was removed from this host, or has another disk now"
	}
	if r.Fault == logv1.FileFault_FILE_FAULT_SHRUNK {
		orphan.Reason += "; " + ErrShrunk.Error()
	}

	d := &logv1.OrphanedDisk{
		Id: r.Uid, Vm: orphan.VM, VmUid: orphan.VMUID, Disk: orphan.Disk, Reason: orphan.Reason, Path: v.DiskPath(r.Uid),
		SizeBytes: uint64(hostfs.Usage(v.DiskPath(r.Uid))), SizeMib: r.SizeMib, OrphanTime: modTime(v.DiskPath(r.Uid)),
	}
	if r.Format != directoryFormat {
		d.Format = max(r.Format, logv1.VolumeFormat_VOLUME_FORMAT_RAW)
	}
	return d
}

// orphanOf describes the present file of a volume as an orphaned disk.
func (v *Volumes) orphanOf(uid, reason string) Orphan {
	r, _ := v.readRecord(uid) // without a record, the disk has no names
	orphan := Orphan{VM: r.vmName(), VMUID: r.Owner, Disk: cmp.Or(r.Disk, r.Name), UID: uid, Reason: reason, FileBytes: v.recordedSize(uid)}
	if r.Format == logv1.VolumeFormat_VOLUME_FORMAT_QCOW2 {
		report, _ := v.inspect(uid) // an image without a header counts as a raw file
		orphan.Qcow2MiB = report.GetSizeMib()
	}
	return orphan
}

// noteRemoval updates the inventory after an orphaned disk has gone, which may have been a volume.
func (v *Volumes) noteRemoval(id string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.applyOrders(id)
	v.publish(false)
}

// isHardLinked reports whether a file has a second name, which means that Attach has made it a
// volume.
func isHardLinked(st os.FileInfo) bool {
	if st == nil || !st.Mode().IsRegular() {
		return false
	}
	stat, ok := st.Sys().(*syscall.Stat_t)
	return ok && stat.Nlink > 1
}

func modTime(path string) *timestamppb.Timestamp {
	st, err := os.Lstat(path)
	if err != nil {
		return nil
	}
	return timestamppb.New(st.ModTime())
}

// listUnknown returns the snapshots that the cluster cannot use, because its backup is
// older.
func (s *Snapshots) listUnknown() (list []*logv1.OrphanedDisk) {
	s.mu.Lock()
	defer s.mu.Unlock()
	entries, err := os.ReadDir(s.root)
	warnIfError(s.log, "failed to list the snapshots", err)
	for _, e := range entries {
		if filepath.Ext(e.Name()) == tempSuffix || s.keep == nil || !s.keep.Unknown(e.Name()) {
			continue
		}
		dir := s.Dir(e.Name())
		d := &logv1.OrphanedDisk{
			Id: e.Name(), Reason: "the snapshot was taken after the backup from which the cluster was restored",
			Path: dir, SizeBytes: uint64(hostfs.Usage(dir)), OrphanTime: modTime(dir),
		}
		if m, _, err := ReadManifest(dir); err == nil {
			d.VmUid = m.Instance.UID
		}
		list = append(list, d)
	}
	return list
}

// find returns an orphaned disk, and the directory to remove with it.
func (l *Orphans) find(id string) (*logv1.OrphanedDisk, string, error) {
	list, err := l.List()
	if err != nil {
		return nil, "", err
	}
	for _, d := range list {
		if d.Id != id {
			continue
		}
		if filepath.Dir(d.Path) == l.snapshots.root {
			return d, d.Path, nil
		}
		return d, filepath.Dir(d.Path), nil
	}
	return nil, "", fmt.Errorf("%w: this host has no orphaned disk with the id %.80q", ErrOrphan, id)
}

// findUnused is like find, and fails if any process has locked the disk.
func (l *Orphans) findUnused(id string) (*logv1.OrphanedDisk, string, error) {
	d, dir, err := l.find(id)
	if err != nil {
		return nil, "", err
	}

	if err := CheckDirUnlocked(dir); err != nil {
		return nil, "", err
	}
	if err := CheckDisksUnlocked(d.Path); err != nil {
		return nil, "", err
	}
	return d, dir, nil
}

// Delete deletes an orphaned disk.
func (l *Orphans) Delete(id string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	d, dir, err := l.findUnused(id)
	if err != nil {
		return err
	}
	if l.volumes.isSaved(d) {
		return l.volumes.deleteSaved(d)
	}

	trash := filepath.Join(l.trash, fmt.Sprintf("orphan.%s.%d", id, time.Now().UnixNano()))
	if err := durable.Rename(dir, trash); err != nil {
		return err
	}
	l.volumes.noteRemoval(id)
	return os.RemoveAll(trash)
}

// Attach turns an orphaned disk into a volume that the cluster has ordered, without copying
// data.
func (l *Orphans) Attach(ctx context.Context, id, volume string) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	d, dir, err := l.findUnused(id)
	if err != nil {
		return err
	}
	if d.Format == 0 {
		return fmt.Errorf("%w: %s is a directory or an archive, and a volume must be a disk image", ErrOrphan, d.Path)
	}
	if err := l.checkSize(d, dir); err != nil {
		return fmt.Errorf("%w: %w", ErrOrphan, err)
	}
	o, done, err := l.volumes.reserve(ctx, volume)
	if err != nil {
		return err
	}
	defer done()
	if o.Format != d.Format || o.SizeMib != d.SizeMib {
		return fmt.Errorf("%w: the disk is %v of %d MiB, and the volume should be %v of %d MiB", ErrOrphan, d.Format, d.SizeMib, o.Format, o.SizeMib)
	}
	// With a hard link, a crash cannot lose the data. List skips a file with two names.
	err = l.volumes.install(o, func(path string) error {
		if err := os.Link(d.Path, path); err != nil {
			return err
		}
		return fitToOrder(path, o)
	})
	if err != nil {
		return err
	}
	warnIfError(l.log, "failed to remove the old directory of an orphaned disk that is a volume now", os.RemoveAll(dir))
	l.volumes.noteRemoval(id)
	return nil
}
