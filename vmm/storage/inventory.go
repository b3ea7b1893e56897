package storage

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A host has a volume for nearly each VM, so the inventory is kept in memory. An operation reads only the volumes that
// it has touched. Rescan and RetryReconcile find the changes that others have made.

// listedVolume is the result of reading one volume.
type listedVolume struct {
	report       *logv1.VolumeReport // never modified, because inventories share it
	fileBytes    int64               // see Volumes.fileBytes
	isReplicated bool
	keys         blockserver.KeyCache
}

// Inventory reads and returns all local volumes, and those that could not be created.
func (v *Volumes) Inventory() (*logv1.VolumeInventory, error) {
	v.mu.Lock()
	defer v.mu.Unlock()

	uids, err := v.listUIDs()
	if err != nil {
		return nil, fmt.Errorf("list the volumes: %w", err)
	}
	v.reread(uids...)
	return v.inventory(), nil
}

// Refresh reads the replicated volumes again, and reports any change.
func (v *Volumes) Refresh() {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, uid := range slices.Sorted(maps.Keys(v.listed)) {
		if v.mayHaveServer(uid) {
			v.reread(uid)
		}
	}
	v.publishIfChanged()
}

// ScanInterval is how often [Volumes.Rescan] should be called.
const ScanInterval = 5 * time.Second

// Rescan reports the unused volumes whose files have vanished, shrunk or returned.
func (v *Volumes) Rescan() {
	v.mu.Lock()
	for _, uid := range slices.Sorted(maps.Keys(v.listed)) {
		if !v.isOpen(uid) && v.fileBytes(uid) != v.listed[uid].fileBytes {
			v.pending[uid] = true
		}
	}
	v.mu.Unlock()

	v.ApplyPending()
}

// missingFile takes the place of the size of a file that does not exist.
const missingFile = -1

// fileBytes returns the size of a volume's file, or missingFile.
func (v *Volumes) fileBytes(uid string) int64 {
	info, err := v.sys.Lstat(v.DiskPath(uid))
	if err != nil {
		return missingFile
	}
	return info.Size
}

// allUIDs is listUIDs for a caller that runs again later. After an error it lacks only volumes that others have created.
func (v *Volumes) allUIDs() []string {
	uids, err := v.listUIDs()
	warnIfError(v.log, "failed to list the volumes", err)
	return uids
}

// listUIDs returns the volumes that have a directory or a desired state, or are in the inventory.
func (v *Volumes) listUIDs() ([]string, error) {
	uids := slices.Collect(maps.Keys(v.desired))
	uids = slices.AppendSeq(uids, maps.Keys(v.listed))

	entries, err := v.sys.ReadDir(v.root)
	for _, entry := range entries {
		if entry.IsDir && !strings.HasSuffix(entry.Name, tempSuffix) {
			uids = append(uids, entry.Name)
		}
	}

	slices.Sort(uids)
	return slices.Compact(uids), err
}

// reread updates some volumes in the inventory. A volume that was listed once is never created again.
func (v *Volumes) reread(uids ...string) {
	for _, uid := range uids {
		var exists bool
		var err error
		if CheckUID(uid) == nil {
			exists, err = vfs.Exists(v.sys, v.dirOf(uid))
		}

		switch {
		case err != nil: // the volume is neither gone nor known to exist, so its entry stays
			v.log.Warn("failed to look for a volume; trying again", "err", err)
			v.pending[uid] = true
			if v.listed[uid].report == nil && v.mustExist(uid) {
				v.listed[uid] = listedVolume{report: &logv1.VolumeReport{Uid: uid, Error: strings.ToValidUTF8(err.Error(), "?")}}
			}
		case exists:
			listed := v.readVolume(uid)
			v.listed[uid] = listed
			v.existed[uid] = !listed.report.Arriving
			v.lastCopyID[uid] = listed.report.CopyId
		case v.failed[uid] != "":
			v.listed[uid] = listedVolume{report: v.reportAbsent(v.desired[uid]), fileBytes: missingFile}
		default:
			delete(v.listed, uid)

			// The copy may have vanished or been an orphaned disk. With a desired state, a block server may have the archive open.
			if v.desired[uid] == nil && CheckUID(uid) == nil {
				v.removeEmptySaved(uid)
			}
		}
	}
}

// mustExist reports whether a volume that is not in the inventory has had a directory. Otherwise a report would tell the
// cluster that the volume was created.
func (v *Volumes) mustExist(uid string) bool {
	desired := v.desired[uid]
	return desired == nil || desired.Created || desired.Remove
}

// readVolume reads the files of a volume that has a directory. Errors go into the report.
func (v *Volumes) readVolume(uid string) listedVolume {
	fileBytes := v.fileBytes(uid)
	isReplicated, keyErr := v.isReplicated(uid)

	report, err := v.inspect(uid)
	if report == nil {
		report = &logv1.VolumeReport{Uid: uid}
		if hostfs.IsUnknown(err) {
			v.keepIdentity(report)
			v.pending[uid] = true
		}
	}
	report.Absent = errors.Is(err, ErrMissing) && !isReplicated && keyErr == nil

	// The report has one error. A loss of data comes first, and then the failure to reconcile.
	report.Error = v.failed[uid]
	if errors.Is(err, ErrShrunk) {
		report.Error = err.Error()
	} else if err := cmp.Or(err, keyErr); err != nil {
		keepFirstError(report, err)
	}

	label, err := blockserver.ReadLabel(v.sys, v.dirOf(uid))
	if err != nil {
		keepFirstError(report, err)
	} else if !report.Absent {
		report.Label = replica.ForReport(label)
	}

	keys := v.listed[uid].keys
	if isReplicated {
		v.reportCopy(report, &keys)
	}
	if v.desired[uid] == nil && !v.isOpen(uid) {
		report.WriteTime = modTime(v.sys, v.DiskPath(uid))
	}

	report.Error = strings.ToValidUTF8(report.Error, "?") // as protobuf requires
	return listedVolume{report: report, fileBytes: fileBytes, isReplicated: isReplicated, keys: keys}
}

// keepIdentity completes the report about a volume whose record can't be read now, if the last report was about the desired
// copy. With the id 0, the cluster would take a volume that has moved for another file, and so for lost or deleted.
func (v *Volumes) keepIdentity(report *logv1.VolumeReport) {
	last := v.listed[report.Uid].report
	desired := v.desired[report.Uid]
	if last == nil || last.Absent || last.CopyId != desired.GetCopyId() {
		return
	}
	if last.Arriving && isMirror(desired) { // the copy may have arrived since, and the cluster removes an arriving mirror
		return
	}

	report.Name = last.Name
	report.Format = last.Format
	report.CopyId = last.CopyId
	report.Arriving = last.Arriving
}

// keepFirstError stores err in a report, unless that has an error already.
func keepFirstError(report *logv1.VolumeReport, err error) {
	if report.Error == "" {
		report.Error = err.Error()
	}
}

// reportAbsent returns the report about a volume that has failed to reconcile and has no directory.
func (v *Volumes) reportAbsent(desired *logv1.DesiredVolume) *logv1.VolumeReport {
	return &logv1.VolumeReport{
		Uid:    desired.Uid,
		Name:   desired.Name,
		Format: desired.Format,
		CopyId: desired.CopyId,
		Absent: true,
		Error:  strings.ToValidUTF8(v.failed[desired.Uid], "?"),
	}
}

func (v *Volumes) inventory() *logv1.VolumeInventory {
	inventory := &logv1.VolumeInventory{Revision: v.revision}
	for _, uid := range slices.Sorted(maps.Keys(v.listed)) {
		inventory.Volumes = append(inventory.Volumes, v.listed[uid].report)
	}
	return inventory
}

// publishIfChanged reports the inventory, unless its volumes are as in the last report.
func (v *Volumes) publishIfChanged() {
	inventory := v.inventory()
	isKnown := v.lastReported != nil && slices.EqualFunc(inventory.Volumes, v.lastReported.Volumes, isSameReport)
	if !isKnown {
		v.publish(inventory)
	}
}

// isSameReport compares the pointers first, because inventories share the reports of the volumes that were not read again.
func isSameReport(a, b *logv1.VolumeReport) bool { return a == b || proto.Equal(a, b) }

func (v *Volumes) publish(inventory *logv1.VolumeInventory) {
	v.lastReported = inventory
	v.observe(inventory)
}

// report reads some volumes again, and reports any change.
func (v *Volumes) report(uids ...string) {
	v.reread(uids...)
	v.publishIfChanged()
}
