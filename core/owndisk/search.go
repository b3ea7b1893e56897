package owndisk

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/records"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// HasNewestFiles reports whether the files that a host has found are the newest of a VM so far.
func HasNewestFiles(vm *logv1.VM, node uint64, f *logv1.FoundVM) bool {
	p := vm.Placement
	switch {
	case records.IsNewer(vm.Found, f.Incarnation),
		p.GetNodeId() != node && records.IsNewer(p.GetIncarnation(), f.Incarnation),
		slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return records.IsNewer(d.WrittenBy, f.Incarnation) }):
		return false
	case len(vm.Disks) == 0, len(vm.Volumes) > 0, records.SameIncarnation(p.GetIncarnation(), f.Incarnation):
		return true
	}
	// A host without any of the disks has only built the VM, or has disks that were replaced.
	return slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return ReportedUID(d, f) != "" })
}

// ReportedUID returns the uid under which a host has found a disk, or "". A disk that has replaced d
// after the backup has the same name and a later uid.
func ReportedUID(d *logv1.VMDisk, f *logv1.FoundVM) string {
	for _, uid := range f.Disks {
		if _, name, _ := strings.Cut(uid, "/"); uid == d.Uid || name == d.Name && records.IsNewer(OriginOf(uid), OriginOf(d.Uid)) {
			return uid
		}
	}
	return ""
}

// OriginOf returns the generation and the index of the entry that issued a uid; nil for an invalid uid.
func OriginOf(uid string) *logv1.Incarnation {
	at := &logv1.Incarnation{}
	if _, err := fmt.Sscanf(uid, "%d-%d", &at.Generation, &at.Index); err != nil {
		return nil
	}
	return at
}

// RecordLeftBehind marks the disks that a host has as left behind, and that the backup shows as not created. Such a disk
// has existed, so no empty one may replace it.
func RecordLeftBehind(vm *logv1.VM, f *logv1.FoundVM, missing string) {
	Change(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if !d.Made && ReportedUID(d, f) != "" {
			d.Made, d.Missing = true, missing
		}
		return d
	})
}

// IsKnown reports whether the log of a cluster includes an entry, also through the backups from which it was restored.
func IsKnown(meta *logv1.Meta, at *logv1.Incarnation) bool {
	return at != nil && (at.Generation == meta.Generation || slices.ContainsFunc(meta.Known, func(k *logv1.KnownHistory) bool {
		return k.Generation == at.Generation && at.Index <= k.Revision
	}))
}
