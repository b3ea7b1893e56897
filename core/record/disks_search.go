package record

import (
	"fmt"
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// HasNewestFiles reports whether the files that a host has found are the newest of a VM so far.
func HasNewestFiles(vm *logv1.VM, node uint64, f *logv1.FoundVM) bool {
	p := vm.Placement
	switch {
	case IsNewer(vm.Found, f.Incarnation),
		p.GetNodeId() != node && IsNewer(p.GetIncarnation(), f.Incarnation),
		slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return IsNewer(d.WrittenBy, f.Incarnation) }):
		return false
	case len(vm.Disks) == 0, len(vm.Volumes) > 0, SameIncarnation(p.GetIncarnation(), f.Incarnation):
		return true
	}
	// A host without any of the disks has only built the VM, or has disks that were replaced.
	return slices.ContainsFunc(vm.Disks, func(d *logv1.VMDisk) bool { return ReportedDiskUID(d, f) != "" })
}

// ReportedDiskUID returns the uid under which a host has found a disk, or "". A disk that has replaced d
// after the backup has the same name and a later uid.
func ReportedDiskUID(d *logv1.VMDisk, f *logv1.FoundVM) string {
	for _, uid := range f.Disks {
		if _, name, _ := strings.Cut(uid, "/"); uid == d.Uid || name == d.Name && IsNewer(DiskOrigin(uid), DiskOrigin(d.Uid)) {
			return uid
		}
	}
	return ""
}

// DiskOrigin returns the generation and the index of the entry that issued a uid; nil for an invalid uid.
func DiskOrigin(uid string) *logv1.Incarnation {
	at := &logv1.Incarnation{}
	if _, err := fmt.Sscanf(uid, "%d-%d", &at.Generation, &at.Index); err != nil {
		return nil
	}
	return at
}

// RecordOrphaned marks the disks that a host lists as orphaned, and that the backup shows as not created. Such a disk
// has existed, so no empty one may replace it.
func RecordOrphaned(vm *logv1.VM, f *logv1.FoundVM, missing string) {
	ChangeDisks(vm, func(d *logv1.VMDisk) *logv1.VMDisk {
		if !d.Made && ReportedDiskUID(d, f) != "" {
			d.Made, d.Missing = true, missing
		}
		return d
	})
}

// IsKnownIncarnation reports whether the log of a cluster includes an entry, also through the backups from which it was restored.
func IsKnownIncarnation(meta *logv1.Meta, at *logv1.Incarnation) bool {
	return at != nil && (at.Generation == meta.Generation || slices.ContainsFunc(meta.Known, func(k *logv1.KnownHistory) bool {
		return k.Generation == at.Generation && at.Index <= k.Revision
	}))
}
