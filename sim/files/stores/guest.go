package stores

import (
	"errors"
	"path/filepath"

	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
)

// This file starts and ends guests, with the calls of the executor in its order.

// guest is a shim with its hypervisor. It has no faults.
type guest struct {
	process *strictfs.Process
	files   []vfs.File // by volume of the VM
	// isUnknown is set if the daemon has not adopted the guest, as after the loss of its run directory.
	isUnknown bool
}

// isRunning reports whether the daemon and the cluster know of a guest.
func (vm *vm) isRunning() bool { return vm.guest != nil && !vm.guest.isUnknown }

func (vm *vm) endGuest() {
	if vm.guest != nil {
		vm.guest.process.IsKilled = true
		vm.guest = nil
	}
}

func (t *trial) start(vm *vm) {
	if vm.isRunning() || t.tryStart(vm) != nil {
		return
	}
	if vm.runner != nil {
		t.runRunner(vm)
	}
	t.write(vm)
}

func (t *trial) tryStart(vm *vm) error {
	var disks []storage.Disk
	err := vm.host.call("start the VM "+vm.uid, func(store *storage.Store) (err error) {
		disks, err = t.prepareVolumes(store, vm)
		if err != nil {
			t.release(store, vm)
		}
		return err
	})
	if err != nil {
		return err
	}

	vm.hasRun = true
	for _, v := range vm.volumes {
		t.releaseAttached(v)
		v.noteImageTaken()
		v.openedIn = v.desired.Epoch
	}
	if err := t.spawnGuest(vm, disks); err != nil {
		t.Failf(Newest, "the VM %s gets a volume that it can't use: %v", vm.uid, err)
		return err
	}
	t.judgeStart(vm)
	t.finishRevert(vm)
	return nil
}

func (t *trial) prepareVolumes(store *storage.Store, vm *vm) ([]storage.Disk, error) {
	if err := t.unlinkImages(store, vm); err != nil {
		return nil, err
	}
	if err := store.Volumes.SettleRevert(vm.uid); err != nil {
		return nil, err
	}
	isReverting, err := t.applyRevert(store, vm)
	if err != nil {
		return nil, err
	}

	assignment := vm.assignment()
	for i, mount := range assignment.Volumes {
		if err := store.Volumes.CheckNotLost(mount.Volume); err != nil {
			return nil, err
		}
		if mount.Volume.Owner == "" {
			continue
		}
		if err := createOwnDisk(store, vm, i); err != nil {
			return nil, err
		}
	}

	disks, err := store.Volumes.Acquire(vm.uid, assignment.Volumes)
	if err != nil {
		return nil, err
	}
	if err := t.linkImages(store, vm); err != nil || !isReverting {
		return disks, err
	}
	return disks, t.commitRevert(store, vm)
}

// spawnGuest locks and opens the volumes of a VM.
func (t *trial) spawnGuest(vm *vm, disks []storage.Disk) error {
	g := &guest{process: vm.host.disk.Start(strictfs.Faults{}, nil)}
	for _, disk := range disks {
		if _, err := storage.LockDir(g.process, filepath.Dir(disk.Path)); err != nil {
			return err
		}
		file, err := vm.openImage(g.process, disk)
		if err != nil {
			return err
		}
		g.files = append(g.files, file)
	}

	if vm.guest != nil {
		return errors.New("its earlier guest still runs")
	}
	vm.guest = g
	return nil
}

// write lets a guest write a new marker, and usually flush it.
func (t *trial) write(vm *vm) {
	if vm.guest == nil {
		return
	}

	for i, v := range vm.volumes {
		file := vm.guest.files[i]
		slot := t.Random.IntN(slotCount)
		marker := t.nextIndex()
		if !chance.Occurs(t.Random, 0.8) || writeMarker(file, slot, marker) != nil {
			continue
		}

		v.data.add(slot, marker)
		if isFlushed := chance.Occurs(t.Random, 0.8) && file.Sync() == nil; isFlushed {
			v.data[slot] = []uint64{marker}
		}
		t.Tracef("the guest writes %d to the volume %s, which then has %v", marker, v.uid(), v.data)
	}
}

func (t *trial) stop(vm *vm) {
	if vm.guest == nil {
		return
	}
	t.Tracef("the guest of the VM %s ends", vm.uid)
	vm.endGuest()

	if vm.host.daemon != nil {
		_ = vm.host.call("release the volumes", func(store *storage.Store) error {
			t.release(store, vm)
			return nil
		})
	}
}

func (t *trial) release(store *storage.Store, vm *vm) {
	// The next start repeats both calls.
	_ = t.unlinkImages(store, vm)
	_ = store.Volumes.SettleRevert(vm.uid)
	if store.Volumes.Release(vm.uid) {
		store.Volumes.ApplyPending()
	}
}

// adopt tells a new daemon about a VM, unless that daemon overlooks the guest.
func (t *trial) adopt(vm *vm) {
	open := storage.VolumesOf(vm.assignment())
	for i := range open {
		open[i].Created = vm.hasRun
	}
	vm.host.store.Volumes.Remember(open)

	if vm.isRunning() && t.Random.IntN(8) == 0 {
		t.Tracef("the daemon overlooks the guest of the VM %s", vm.uid)
		t.CountEvent("FileGuestUnknown")
		vm.guest.isUnknown = true
	}
	if !vm.isRunning() {
		_ = t.unlinkImages(vm.host.store, vm) // the next start repeats the call
		return
	}
	vm.host.store.Volumes.Adopt(vm.uid, open)
	_ = settleImages(vm.host.store, vm) // the next backup or the end of the guest repeats the call
}

// loseVolume destroys the file of a stopped VM. Only a revert may then bring a guest up.
func (t *trial) loseVolume(vm *vm) {
	v := chance.Pick(t.Random, vm.volumes...)
	if vm.guest != nil || vm.revert != nil || vm.isArriving() || !v.desired.Created {
		return
	}
	if vm.runner != nil && vm.runner.mayHaveLinks { // the file may have another name, or other data
		return
	}

	// A revert that is not settled could bring the file back.
	h := vm.host
	dir := stateDir + "/volumes/" + v.uid()
	if h.admin.Find(stateDir+"/reverts/"+vm.uid) == nil || h.admin.Find(dir) != nil {
		return
	}

	t.Tracef("the volume %s is lost", v.uid())
	t.CountEvent("FileDamaged")
	switch t.Random.IntN(3) {
	case 0:
		h.disk.SetContent(dir, nil)
	case 1:
		h.disk.SetContent(dir+"/disk", nil)
	default:
		h.disk.SetContent(dir+"/disk", make([]byte, 4096))
	}

	v.isLost = true
	v.data = markers{}
}
