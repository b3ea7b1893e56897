package stores

import (
	"context"
	"path/filepath"
	"slices"
	"time"

	"github.com/blixard/blixard/vmm/storage"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// retiredData is the last content of a volume that was deleted, forgotten or reverted. Its host must keep it, until one
// of the rules of docs/spec/disks.md releases it:
//
//   - A user purges the volume, or deletes the orphaned disk.
//   - The period of the trash has passed, counted while daemons run.
//   - The host is short of space, and a user has given the data up.
//   - A guest uses the data again.
type retiredData struct {
	host   *host
	volume string
	data   markers

	endsAt     time.Duration // the uptime at which the period ends at the earliest, or 0
	mayGoEarly bool
	isInVolume bool // a user has attached the disk as that volume
}

// retire notes that a volume's host must keep its present data.
func (t *trial) retire(v *volume) *retiredData {
	r := &retiredData{host: v.host, volume: v.uid(), data: v.data}
	if v.mustExist() {
		t.retired = append(t.retired, r)
	}
	return r
}

// mustExist reports whether a volume has data that its host has confirmed.
func (v *volume) mustExist() bool {
	awaitsUpload := v.desired.Written && v.desired.Owner == ""
	return !awaitsUpload && !v.data.isBlank()
}

func (r *retiredData) startPeriod(mayGoEarly bool) {
	r.endsAt = r.host.uptime + trashPeriod
	r.mayGoEarly = mayGoEarly
}

func (t *trial) releaseExpired(h *host) {
	t.retired = slices.DeleteFunc(t.retired, func(r *retiredData) bool { return r.host == h && r.endsAt != 0 && r.endsAt <= h.uptime })
}

func (t *trial) releaseForSpace(h *host) {
	t.retired = slices.DeleteFunc(t.retired, func(r *retiredData) bool { return r.host == h && r.mayGoEarly })
}

// releaseAttached releases the disks that have become a volume, whose own record now protects them.
func (t *trial) releaseAttached(v *volume) {
	t.retired = slices.DeleteFunc(t.retired, func(r *retiredData) bool { return r.isInVolume && r.volume == v.uid() })
}

// readPath returns the markers of a disk image.
func (h *host) readPath(path string) (found image, isReadable bool) {
	file, err := h.admin.OpenRead(path)
	if err != nil {
		return found, false
	}
	defer file.Close()
	return readMarkers(file), true
}

// judgeStart checks what a new guest finds. A revert changes all volumes or none.
func (t *trial) judgeStart(vm *vm) {
	isAsBefore := true
	isAsInSnapshot := vm.revert != nil && vm.revert.mayBeCommitted && !vm.revert.hasRun
	mustBeReverted := vm.revert != nil && !vm.revert.isCancelled && !vm.revert.hasRun

	var found []image
	var before []markers
	for i, v := range vm.volumes {
		found = append(found, readMarkers(vm.guest.files[i]))
		before = append(before, v.data)
		isAsBefore = isAsBefore && !v.isLost && v.data.permits(found[i])
		isAsInSnapshot = isAsInSnapshot && vm.revert.from.data[i].permits(found[i])
	}

	switch {
	case isAsInSnapshot:
		for i, v := range vm.volumes {
			v.data = vm.revert.from.data[i].or(found[i])
			if isAsBefore { // the host may have kept the files, with writes that no guest has flushed
				v.data = before[i]
			}
			v.isLost = false
		}
	case mustBeReverted:
		t.Failf(Newest, "the VM %s finds %v, and its snapshot has %v", vm.uid, found, vm.revert.from.data)
	case !isAsBefore:
		t.Failf(Newest, "the VM %s finds %v, and its volumes had %v", vm.uid, found, before)
	case vm.revert != nil && !vm.revert.hasRun: // the revert was undone, so the guest now overwrites those data
		t.retired = slices.DeleteFunc(t.retired, func(r *retiredData) bool { return slices.Contains(vm.revert.replaced, r) })
	}
}

// judgeHost looks for data as a user would: in the volumes that the cluster knows, and in the disks that the host lists.
func (t *trial) judgeHost(h *host) {
	listed, err := h.store.Orphans.ListWithTrash()
	if err != nil {
		t.Failf(Recovers, "%s can't list its disks without a fault: %v", h.name, err)
		return
	}

	var paths []string
	for _, disk := range listed {
		paths = append(paths, disk.Path)
	}
	for _, desired := range t.desiredOn(h) {
		paths = append(paths, h.store.Volumes.DiskPath(desired.Uid))
	}
	hasData := func(data markers) bool {
		return slices.ContainsFunc(paths, func(path string) bool {
			found, isReadable := h.readPath(path)
			return isReadable && data.permits(found)
		})
	}

	for _, r := range t.retired {
		if r.host == h && !hasData(r.data) {
			t.Failf(Kept, "%s has lost the earlier markers %v of the volume %s; it has the files %v", h.name, r.data, r.volume, h.disk.Paths())
		}
	}
	for _, vm := range t.vms {
		if vm.host == h {
			t.judgeVM(vm, hasData)
		}
	}
}

func (t *trial) judgeVM(vm *vm, hasData func(markers) bool) {
	h := vm.host

	// The data that a revert may have replaced are among the retired ones.
	mayBeReplaced := vm.revert != nil && vm.revert.mayBeCommitted && !vm.revert.hasRun
	for _, v := range vm.volumes {
		if v.mustExist() && !mayBeReplaced && !hasData(v.data) {
			t.Failf(Kept, "%s has lost the markers %v of the volume %s; it has the files %v", h.name, v.data, v.uid(), h.disk.Paths())
		}
	}

	for _, s := range vm.snapshots {
		dir := h.store.Snapshots.Dir(s.uid)
		manifest, _, err := storage.ReadManifest(h.admin, dir)
		if err == nil {
			err = manifest.Verify(context.Background(), h.admin, dir)
		}
		if err != nil {
			t.Failf(Intact, "the snapshot %s on %s: %v", s.uid, h.name, err)
		}
	}
}

// judgeLabels checks the labels, by which a restored cluster finds the newest file of each volume.
func (t *trial) judgeLabels(h *host) {
	for _, v := range t.volumes {
		if v.host != h || v.isLost || v.desired.Remove {
			continue
		}

		label, err := blockserver.ReadLabel(h.admin, filepath.Dir(h.store.Volumes.DiskPath(v.uid())))
		if stored := label.GetLastWriteEpoch(); replica.CompareEpochs(stored, v.openedIn) < 0 {
			t.Failf(Labelled, "the volume %s has the epoch %d, and was written in %d (%v)", v.uid(), stored.GetIndex(), v.openedIn.Index, err)
		}
	}
}
