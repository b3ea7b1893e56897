package stores

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"

	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/durable/vfs"
	"github.com/blixard/blixard/vmm/storage"
)

// This file has the NixOS VMs, whose guests find their volumes as images in a working directory.

// runner is the part of a NixOS VM that other VMs lack.
type runner struct {
	links storage.Links // as the present daemon has them

	// isStarting is set from a start until a daemon has recorded that the hypervisor responds, or has ended.
	isStarting   bool
	mayHaveLinks bool // set from a start until a daemon has removed its links
	locksImage   bool // as QEMU does

	stray *strayFile // nil if a user has left none
}

// strayFile is a file that a user has given the name of an image.
type strayFile struct {
	name string
	data markers
}

func (vm *vm) linksFile() string {
	return filepath.Join(storage.VMsDir(stateDir), vm.uid, "links.json")
}
func (vm *vm) workPath() string { return filepath.Join(storage.VMsDir(stateDir), vm.uid, "vm") }

func (vm *vm) imagePath(v *volume) string { return filepath.Join(vm.workPath(), v.mountName()) }

func (vm *vm) workDir() storage.WorkDir {
	return storage.WorkDir{
		Path:    vm.workPath(),
		VMUID:   vm.uid,
		Volumes: storage.VolumesOf(vm.assignment()),
		Links:   &vm.runner.links,
		IsProxy: func(string) (bool, error) { return false, nil },
		Record:  func() error { return vfs.WriteJSON(vm.host.daemon, vm.linksFile(), vm.runner.links) },
	}
}

// createNixVM creates a VM with one or two images, which may exist before their volumes.
func (t *trial) createNixVM(h *host) {
	vm := t.addVM(h)
	vm.runner = &runner{locksImage: t.Random.IntN(2) == 0}

	for _, name := range chance.Pick(t.Random, []string{"var.img"}, []string{"var.img", "store.img"}) {
		v := t.addOwnDisk(vm, name, 2)
		if t.Random.IntN(3) > 0 || durable.MkdirAllIn(h.admin, vm.workPath(), 0o700) != nil {
			continue
		}
		if data, err := t.createImage(h, vm.imagePath(v), true); err == nil {
			t.Tracef("the image %s exists already, and has %v", name, data)
			v.inImage = &data
		}
	}
}

// createImage durably puts a new file at a path, as mkfs and mv would on a file system with a journal.
func (t *trial) createImage(h *host, path string, hasMarker bool) (markers, error) {
	temp := path + ".tmp"
	file, err := h.admin.Open(temp, os.O_CREATE|os.O_TRUNC)
	if err != nil {
		return markers{}, err
	}
	defer file.Close()

	err = file.Truncate(2 << 20)
	if hasMarker {
		err = errors.Join(err, writeMarker(file, t.Random.IntN(slotCount), t.nextIndex()))
	}
	if err := errors.Join(err, file.Sync()); err != nil {
		return markers{}, err
	}
	return exactly(readMarkers(file)), durable.RenameIn(h.admin, temp, path)
}

// hasImageWithoutVolume reports whether the host has not confirmed yet that it has taken an image into its volume.
func (vm *vm) hasImageWithoutVolume() bool {
	return slices.ContainsFunc(vm.volumes, func(v *volume) bool { return v.inImage != nil })
}

// noteImageTaken makes the markers of an earlier image those of its volume.
func (v *volume) noteImageTaken() {
	if v.inImage != nil {
		v.data = *v.inImage
		v.inImage = nil
	}
}

// createOwnDisk creates an own disk of a starting VM, unless it has existed.
func createOwnDisk(store *storage.Store, vm *vm, i int) error {
	desired := vm.assignment().Volumes[i].Volume
	createBlank := func() error { return store.Volumes.Create(desired, storage.FillBlank(context.Background(), desired)) }
	if vm.runner == nil {
		return createBlank()
	}

	image := vm.imagePath(vm.volumes[i])
	if !store.Volumes.IsNew(desired) {
		return store.Volumes.RemoveLink(desired.Uid, image)
	}
	return store.Volumes.TakeImage(desired, image, createBlank)
}

// linkImages puts the open volumes of a NixOS VM into its working directory.
func (t *trial) linkImages(store *storage.Store, vm *vm) error {
	if vm.runner == nil {
		return nil
	}

	if err := store.MkdirAll(vm.workPath()); err != nil {
		return err
	}
	vm.runner.isStarting = true
	vm.runner.mayHaveLinks = true
	for _, open := range storage.VolumesOf(vm.assignment()) {
		if err := store.Volumes.LinkImage(vm.workDir(), open); err != nil {
			return err
		}
	}
	t.retireStray(vm)
	return nil
}

// unlinkImages follows the end of a NixOS VM, and is repeated before its next start, its move and its removal.
func (t *trial) unlinkImages(store *storage.Store, vm *vm) error {
	if vm.runner == nil {
		return nil
	}

	_, isStrayLinked := vm.runner.links[vm.runner.stray.nameOrNone()]
	if err := store.Volumes.UnlinkImages(vm.workDir()); err != nil || vm.host.daemon.IsKilled {
		return err
	}
	vm.runner.isStarting = false
	vm.runner.mayHaveLinks = false
	if isStrayLinked {
		t.retireStray(vm)
	}
	return nil
}

func (s *strayFile) nameOrNone() string {
	if s == nil {
		return ""
	}
	return s.name
}

// retireStray notes that the host has freed the name of a user's file, and so must list that file.
func (t *trial) retireStray(vm *vm) {
	if stray := vm.runner.stray; stray != nil && !vm.host.daemon.IsKilled {
		t.retired = append(t.retired, &retiredData{host: vm.host, volume: "with the image " + stray.name, data: stray.data})
		vm.runner.stray = nil
	}
}

// isStray reports whether an image is a user's file that retireStray has not seen yet.
func (t *trial) isStray(found image) bool {
	return slices.ContainsFunc(t.vms, func(vm *vm) bool {
		return vm.runner != nil && vm.runner.stray != nil && vm.runner.stray.data.permits(found)
	})
}

// readLinks gives a new daemon the record of a NixOS VM.
func (vm *vm) readLinks() error {
	if vm.runner == nil {
		return nil
	}

	vm.runner.links = nil
	content, err := vfs.ReadFile(vm.host.daemon, vm.linksFile(), 4096)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	return json.Unmarshal(content, &vm.runner.links)
}

// runRunner lets the runner of a new guest replace images, and then reports the hypervisor to the daemon.
func (t *trial) runRunner(vm *vm) {
	h := vm.host
	hasSpace := h.disk.Foreign == 0
	isReplaced := false
	for i, v := range vm.volumes {
		if !hasSpace || t.Random.IntN(3) > 0 {
			continue
		}

		t.Tracef("the runner deletes the image %s", v.mountName())
		t.CountEvent("FileImageReplaced")
		isReplaced = true
		_ = h.admin.Remove(vm.imagePath(v)) // this process has no faults, and the disk has space
		if fails := t.Random.IntN(6) == 0; fails {
			t.stop(vm)
			return
		}

		t.retire(v).startPeriod(true)
		v.data, _ = t.createImage(h, vm.imagePath(v), false)
		vm.guest.files[i], _ = vm.guest.process.Open(vm.imagePath(v), 0)
	}

	if vm.runner.locksImage {
		for _, file := range vm.guest.files {
			_ = file.TryLockBytes() // the start has checked the locks
		}
	}

	// The guest does not wait for the daemon.
	t.write(vm)
	switch t.Random.IntN(8) {
	case 0:
		h.killDaemon()
	case 1:
		// The record is now like that of each guest that release 0.1.0 has started. Only the lock shows which file the guest has.
		h.killDaemon()
		if vm.runner.locksImage && !isReplaced {
			t.putStrayFile(vm)
			h.restartAndJudge()
		}
	default:
		_ = h.call("the hypervisor responds", func(store *storage.Store) error { return settleImages(store, vm) })
	}
}

// settleImages follows the first response of a hypervisor to a daemon.
func settleImages(store *storage.Store, vm *vm) error {
	if vm.runner == nil {
		return nil
	}

	err := store.Volumes.SettleImages(vm.workDir())
	if err == nil && !vm.host.daemon.IsKilled {
		vm.runner.isStarting = false
	}
	return err
}

// prepareCapture precedes each backup and each snapshot.
func prepareCapture(store *storage.Store, vm *vm) error {
	if !vm.isRunning() { // a daemon may just have started
		return errors.New("the VM is not running")
	}
	return settleImages(store, vm)
}

// backUp reads the volumes of a running VM, as a backup does.
func (t *trial) backUp(vm *vm) {
	if !vm.isRunning() || vm.host.call("begin a backup", func(store *storage.Store) error { return prepareCapture(store, vm) }) != nil {
		return
	}

	for _, v := range vm.volumes {
		if found, _ := vm.host.readPath(vm.host.store.Volumes.DiskPath(v.uid())); !v.data.permits(found) {
			t.Failf(Newest, "a backup finds %v in the volume %s, which had %v", found, v.uid(), v.data)
		}
	}
}

// renameToImage lets a user give a file the name of an image. During a start, that file would count as the runner's.
func (t *trial) renameToImage(vm *vm) {
	if vm.runner != nil && !vm.runner.isStarting {
		t.putStrayFile(vm)
	}
}

func (t *trial) putStrayFile(vm *vm) {
	v := chance.Pick(t.Random, vm.volumes...)
	if vm.runner.stray != nil || !v.desired.Created {
		return
	}

	// A failed start may have left a working directory that a power cut removes, with the user's file in it.
	if vm.host.admin.SyncDir(filepath.Dir(vm.workPath())) != nil {
		return
	}

	if data, err := t.createImage(vm.host, vm.imagePath(v), true); err == nil {
		t.Tracef("a user renames a file with %v to the image %s", data, v.mountName())
		t.CountEvent("FileRenamedToImage")
		vm.runner.stray = &strayFile{name: v.mountName(), data: data}
	}
}

// openImage opens a volume for a guest, by the name under which that finds it.
func (vm *vm) openImage(process *strictfs.Process, disk storage.Disk) (vfs.File, error) {
	if vm.runner == nil {
		return process.Open(disk.Path, 0)
	}
	return process.Open(filepath.Join(vm.workPath(), disk.Name), 0)
}
