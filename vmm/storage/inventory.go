package storage

import (
	"cmp"
	"errors"
	"maps"
	"os"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// A host has a volume for nearly each VM, so the inventory is kept in memory. An operation reads only the volumes that
// it has touched. Rescan and RetryOrders find the changes that others have made.

// listedVolume is the result of reading one volume.
type listedVolume struct {
	report       *logv1.VolumeReport // never modified, because inventories share it
	fileBytes    int64               // see Volumes.fileBytes
	isReplicated bool
}

// Inventory reads and returns all local volumes, and those that could not be created.
func (v *Volumes) Inventory() (*logv1.VolumeInventory, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if _, err := os.ReadDir(v.root); err != nil {
		return nil, err
	}
	v.reread(v.allUIDs()...)
	return v.inventory(), nil
}

// Refresh reads the replicated volumes again, and reports any change.
func (v *Volumes) Refresh() {
	v.mu.Lock()
	defer v.mu.Unlock()
	for uid := range v.listed {
		if v.mayHaveServer(uid) {
			v.reread(uid)
		}
	}
	v.publish(false)
}

// ScanInterval is how often [Volumes.Rescan] should be called.
const ScanInterval = 5 * time.Second

// Rescan reports the unused volumes whose files have vanished, shrunk or returned.
func (v *Volumes) Rescan() {
	v.mu.Lock()
	for uid, listed := range v.listed {
		if !v.isOpen(uid) && v.fileBytes(uid) != listed.fileBytes {
			v.pending[uid] = true
		}
	}
	v.mu.Unlock()

	v.ApplyPending()
}

// fileBytes returns the size of a volume's file, or -1 if that is missing.
func (v *Volumes) fileBytes(uid string) int64 {
	info, err := os.Lstat(v.DiskPath(uid))
	if err != nil {
		return -1
	}
	return info.Size()
}

// allUIDs returns the volumes that have a directory or an order, or are in the inventory.
func (v *Volumes) allUIDs() []string {
	uids := slices.Collect(maps.Keys(v.orders))
	uids = slices.AppendSeq(uids, maps.Keys(v.listed))

	entries, err := os.ReadDir(v.root)
	warnIfError(v.log, "failed to list the volumes", err)
	for _, e := range entries {
		if e.IsDir() && !strings.HasSuffix(e.Name(), tempSuffix) {
			uids = append(uids, e.Name())
		}
	}

	slices.Sort(uids)
	return slices.Compact(uids)
}

// reread updates some volumes in the inventory. A volume that was listed once is never created again.
func (v *Volumes) reread(uids ...string) {
	for _, uid := range uids {
		switch {
		case v.Has(uid):
			listed := v.readVolume(uid)
			v.listed[uid] = listed
			v.existed[uid] = !listed.report.Arriving
			v.lastCopy[uid] = listed.report.Copy
		case v.failed[uid] != "":
			v.listed[uid] = listedVolume{report: v.reportAbsent(v.orders[uid]), fileBytes: -1}
		default:
			delete(v.listed, uid)
		}
	}
}

func (v *Volumes) readVolume(uid string) listedVolume {
	listed := listedVolume{fileBytes: v.fileBytes(uid), isReplicated: blockserver.IsReplicated(v.dirOf(uid))}
	r, err := v.inspect(uid)
	if r == nil {
		r = &logv1.VolumeReport{Uid: uid}
	}

	r.Absent = errors.Is(err, ErrMissing) && !listed.isReplicated
	r.Error = v.failed[uid]
	if errors.Is(err, ErrShrunk) || (err != nil && r.Error == "") {
		r.Error = err.Error()
	}

	label, err := blockserver.ReadLabel(v.dirOf(uid))
	if err != nil {
		r.Error = cmp.Or(r.Error, err.Error())
	} else if !r.Absent {
		r.Label = replica.ForReport(label)
	}
	if listed.isReplicated {
		v.reportCopy(r)
	}
	if v.orders[uid] == nil && !v.isOpen(uid) {
		r.WriteTime = modTime(v.DiskPath(uid))
	}

	r.Error = strings.ToValidUTF8(r.Error, "?")
	listed.report = r
	return listed
}

// reportAbsent returns the report about a failed order whose volume has no directory.
func (v *Volumes) reportAbsent(o *logv1.VolumeOrder) *logv1.VolumeReport {
	return &logv1.VolumeReport{
		Uid: o.Uid, Name: o.Name, Format: o.Format, Copy: o.Copy, Absent: true, Error: strings.ToValidUTF8(v.failed[o.Uid], "?"),
	}
}

func (v *Volumes) inventory() *logv1.VolumeInventory {
	inventory := &logv1.VolumeInventory{Revision: v.revision}
	for _, uid := range slices.Sorted(maps.Keys(v.listed)) {
		inventory.Volumes = append(inventory.Volumes, v.listed[uid].report)
	}
	return inventory
}

// publish reports the inventory if it has changed, or if always is set.
func (v *Volumes) publish(always bool) {
	inventory := v.inventory()
	isSame := func(a, b *logv1.VolumeReport) bool { return a == b || proto.Equal(a, b) }
	isKnown := v.lastReported != nil && slices.EqualFunc(inventory.Volumes, v.lastReported.Volumes, isSame)
	if isKnown && !always {
		return
	}

	v.lastReported = inventory
	v.observe(inventory)
}

// report reads some volumes again, and reports any change.
func (v *Volumes) report(uids ...string) {
	v.reread(uids...)
	v.publish(false)
}
