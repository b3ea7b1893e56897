package stores

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/storage"
)

// This file has the records that the cluster would keep, and the requests that only change them.

const trashPeriod = 24 * time.Hour

// vm is the record of a VM, with its guest.
type vm struct {
	uid     string
	host    *host
	volumes []*volume
	guest   *guest  // nil while none runs
	runner  *runner // nil unless this is a NixOS VM

	hasRun    bool // on its present host, whose record of the VM then lists the volumes
	snapshots []*snapshot
	revert    *revert // the request for the next start, or nil
}

// volume is the record of one file on one host. A move creates a second record with the same uid.
type volume struct {
	host     *host
	desired  *logv1.DesiredVolume
	data     markers
	openedIn *logv1.Incarnation // the epoch at the last start of a guest
	inImage  *markers           // of a file that is to become the volume, or nil

	isLost     bool    // a fault has destroyed the file
	removedAt  uint64  // the index of the request to remove the file
	supersedes *volume // the source of a move, until this file is reported as the volume
}

func (v *volume) uid() string { return v.desired.Uid }

// mountName returns the name of a volume in its VM.
func (v *volume) mountName() string {
	if v.desired.Owner != "" {
		return v.desired.Disk
	}
	return "named"
}

func (vm *vm) assignment() *logv1.Assignment { return assignmentOf(vm, vm.volumes) }

func assignmentOf(vm *vm, volumes []*volume) *logv1.Assignment {
	assignment := &logv1.Assignment{Uid: vm.uid, Name: "vm" + vm.uid}
	for _, v := range volumes {
		assignment.Volumes = append(assignment.Volumes, &logv1.VolumeConfig{Disk: v.mountName(), Volume: proto.CloneOf(v.desired)})
	}
	return assignment
}

// lacksData reports whether a VM can't start, because a fault has taken a volume or its content has never arrived.
func (vm *vm) lacksData() bool {
	return slices.ContainsFunc(vm.volumes, func(v *volume) bool {
		awaitsUpload := v.desired.Written && v.desired.Owner == ""
		return v.isLost || awaitsUpload
	})
}

func (t *trial) newEpoch() *logv1.Incarnation {
	return &logv1.Incarnation{Generation: 1, Index: t.nextIndex()}
}

func (t *trial) addVM(h *host) *vm {
	vm := &vm{uid: t.newUID(), host: h}
	t.vms = append(t.vms, vm)
	return vm
}

// addVolume gives a VM a named volume.
func (t *trial) addVolume(vm *vm, sizeMiB uint64) *volume {
	uid := t.newUID()
	v := &volume{host: vm.host, desired: &logv1.DesiredVolume{
		Uid:     uid,
		Name:    "volume" + uid,
		Format:  logv1.VolumeFormat_VOLUME_FORMAT_RAW,
		SizeMib: sizeMiB,
		Epoch:   t.newEpoch(),
	}}
	vm.volumes = append(vm.volumes, v)
	t.volumes = append(t.volumes, v)
	t.Tracef("the VM %s on %s has the volume %s", vm.uid, vm.host.name, uid)
	return v
}

// addOwnDisk gives a VM a disk of its own.
func (t *trial) addOwnDisk(vm *vm, name string, sizeMiB uint64) *volume {
	v := t.addVolume(vm, sizeMiB)
	v.desired.Name = "vm" + vm.uid + "." + name
	v.desired.Owner = vm.uid
	v.desired.Disk = name
	v.desired.Written = true // only a start creates the file
	return v
}

// createVM creates a NixOS VM, or a VM with an own disk, a named volume, or both.
func (t *trial) createVM() {
	h := chance.Pick(t.Random, t.hosts[:]...)
	defer h.maySendLists()
	if t.Random.IntN(3) == 0 {
		t.createNixVM(h)
		return
	}

	vm := t.addVM(h)
	kinds := chance.Pick(t.Random, []bool{true}, []bool{false}, []bool{true, false}, []bool{true, false})
	for _, isOwn := range kinds {
		sizeMiB := chance.Pick[uint64](t.Random, 2, 2, 64)
		if isOwn {
			t.addOwnDisk(vm, "own", sizeMiB)
		} else {
			t.addVolume(vm, sizeMiB)
		}
	}
}

func (t *trial) grow(vm *vm) {
	v := chance.Pick(t.Random, vm.volumes...)
	if !v.desired.Created {
		return
	}
	v.desired.SizeMib++
	t.Tracef("the volume %s grows to %d MiB", v.uid(), v.desired.SizeMib)
	vm.host.maySendLists()
}

// deleteVM deletes a VM with its volumes, for one of the causes that the trash tells apart.
func (t *trial) deleteVM(vm *vm) {
	cause := chance.Pick(t.Random,
		logv1.DeletionCause_DELETION_CAUSE_REQUESTED,
		logv1.DeletionCause_DELETION_CAUSE_REPLACED,
		logv1.DeletionCause_DELETION_CAUSE_UNVERIFIED_COPY,
		logv1.DeletionCause_DELETION_CAUSE_PURGED)
	if !t.dropVM(vm) {
		return
	}

	t.Tracef("the VM %s is deleted: %v", vm.uid, cause)
	for _, v := range vm.volumes {
		t.releaseAttached(v)
		t.requestRemoval(v, cause)
		if cause != logv1.DeletionCause_DELETION_CAUSE_PURGED {
			t.retire(v).startPeriod(cause == logv1.DeletionCause_DELETION_CAUSE_REQUESTED)
		}
	}
	vm.host.maySendLists()
}

// forgetVM drops the records of a VM without a request to its host, as the restore of an older backup does.
func (t *trial) forgetVM(vm *vm) {
	if !t.dropVM(vm) {
		return
	}

	t.Tracef("the cluster forgets the VM %s", vm.uid)
	for _, v := range vm.volumes {
		t.volumes = without(t.volumes, v)
		t.retire(v)
	}
	vm.host.maySendLists()
}

// dropVM ends the guest and the record of a VM, and reports whether it could.
func (t *trial) dropVM(vm *vm) bool {
	if vm.revert != nil || vm.isArriving() || vm.hasImageWithoutVolume() {
		return false
	}
	t.stop(vm)
	if vm.runner != nil && vm.host.call("remove the VM", func(store *storage.Store) error { return t.unlinkImages(store, vm) }) != nil {
		return false
	}
	t.vms = without(t.vms, vm)
	return true
}

func without[T comparable](list []T, item T) []T {
	return slices.DeleteFunc(slices.Clone(list), func(other T) bool { return other == item })
}

func (t *trial) requestRemoval(v *volume, cause logv1.DeletionCause) {
	v.removedAt = t.nextIndex()
	v.desired.Remove = true
	v.desired.Deletion = &logv1.Deletion{Cause: cause, KeepMs: uint32(trashPeriod.Milliseconds())}
}

func (t *trial) desiredOn(h *host) (list []*logv1.DesiredVolume) {
	for _, v := range t.volumes {
		if v.host == h {
			list = append(list, proto.CloneOf(v.desired))
		}
	}
	return list
}

// readInventory does what the cluster does with the report of a host.
func (t *trial) readInventory(h *host, inventory *logv1.VolumeInventory) {
	for _, v := range t.volumes {
		if v.host != h {
			continue
		}

		i := slices.IndexFunc(inventory.Volumes, func(report *logv1.VolumeReport) bool { return report.Uid == v.uid() })
		if i < 0 {
			if v.desired.Remove && inventory.Revision > v.removedAt {
				t.volumes = without(t.volumes, v)
			}
			continue
		}

		report := inventory.Volumes[i]
		isComplete := report.Error == "" && !report.Absent && !report.Arriving && report.CopyId == v.desired.CopyId
		if isComplete && !v.desired.Remove && !v.desired.Arriving {
			t.confirm(v)
		}
	}
}

// confirm records that a host has the file of a volume.
func (t *trial) confirm(v *volume) {
	v.desired.Created = true
	v.desired.Written = false
	v.noteImageTaken()
	t.releaseAttached(v)
	if source := v.supersedes; source != nil {
		v.supersedes = nil
		t.volumes = append(t.volumes, source)
		t.requestRemoval(source, logv1.DeletionCause_DELETION_CAUSE_VERIFIED_COPY)
	}
}
