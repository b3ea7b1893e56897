package stores

import (
	"context"
	"io"
	"os"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/storage"
)

// This file has what users do with whole disks: uploads, and the commands for orphaned disks and the trash.

// maxVMs keeps the steps of a trial on a few VMs.
const maxVMs = 4

// upload creates a VM whose volume comes from a stream.
func (t *trial) upload(other *vm) {
	if len(t.vms) >= maxVMs {
		return
	}

	const sizeMiB = 2
	client := strictfs.New(t.Random).Start(strictfs.Faults{}, nil)
	file, _ := client.Open("/image", os.O_CREATE) // no call of this process fails
	_ = file.Truncate(sizeMiB << 20)
	_ = writeMarker(file, t.Random.IntN(slotCount), t.nextIndex())

	var messages []*logv1.VolumeData
	_ = storage.SendRaw(context.Background(), storage.SparseFile{File: file}, sizeMiB<<20, func(m *logv1.VolumeData) error {
		messages = append(messages, m)
		return nil
	})
	if isCutOff := t.Random.IntN(5) == 0; isCutOff {
		messages = messages[:t.Random.IntN(len(messages))]
	}
	next := func() (m *logv1.VolumeData, _ error) {
		if len(messages) == 0 {
			return nil, io.EOF
		}
		m = messages[0]
		messages = messages[1:]
		return m, nil
	}

	v := t.addWrittenVolume(other.host, sizeMiB, exactly(readMarkers(file)))
	err := v.host.call("upload the volume "+v.uid(), func(store *storage.Store) error {
		return store.Volumes.Receive(context.Background(), v.uid(), nil, next, nil)
	})
	if err == nil {
		t.confirm(v)
	}
}

// addWrittenVolume creates a VM with a volume that is to get some data.
func (t *trial) addWrittenVolume(h *host, sizeMiB uint64, data markers) *volume {
	v := t.addVolume(t.addVM(h), sizeMiB)
	v.desired.Written = true
	v.data = data
	h.maySendLists()
	return v
}

// pickOrphan returns a disk that a host lists, with the retired data that it has. The disk is nil if none is listed.
func (t *trial) pickOrphan(h *host) (disk *logv1.OrphanedDisk, holds []*retiredData) {
	var list []*logv1.OrphanedDisk
	err := h.call("list the orphaned disks", func(store *storage.Store) (err error) {
		list, err = store.Orphans.ListWithTrash()
		return err
	})
	if err != nil || len(list) == 0 {
		return nil, nil
	}

	// With an older list, a host takes a new volume for an orphan. The cluster removes those from the answer.
	disk = chance.Pick(t.Random, list...)
	if slices.ContainsFunc(t.vms, func(vm *vm) bool { return vm.hasVolume(disk.Id) }) {
		return nil, nil
	}

	found, isReadable := h.readPath(disk.Path)
	if t.isStray(found) {
		return nil, nil
	}
	for _, r := range t.retired {
		if isReadable && r.host == h && r.data.permits(found) {
			holds = append(holds, r)
		}
	}
	return disk, holds
}

func (vm *vm) hasVolume(uid string) bool {
	return slices.ContainsFunc(vm.volumes, func(v *volume) bool { return v.uid() == uid })
}

// attachOrphan makes a disk the volume of a new VM.
func (t *trial) attachOrphan(other *vm) {
	h := other.host
	disk, holds := t.pickOrphan(h)
	if len(holds) == 0 || disk.SizeMib == 0 || len(t.vms) >= maxVMs {
		return
	}

	// The user has seen what the file has now, of which a power cut may take the part that no guest has flushed.
	found, _ := h.readPath(disk.Path)
	v := t.addWrittenVolume(h, disk.SizeMib, holds[0].data.or(found))
	for _, r := range holds {
		r.volume = v.uid()
		r.isInVolume = true
	}

	err := h.call("attach "+disk.Id+" as "+v.uid(), func(store *storage.Store) error {
		return store.Orphans.Adopt(context.Background(), disk.Id, v.uid())
	})
	if err == nil {
		t.confirm(v)
	}
}

// readOrphan begins a restore to another host. From then on the disk does not expire.
func (t *trial) readOrphan(other *vm) {
	h := other.host
	disk, holds := t.pickOrphan(h)
	if disk == nil || disk.Format != logv1.VolumeFormat_VOLUME_FORMAT_RAW {
		return
	}

	err := h.call("read the disk "+disk.Id, func(store *storage.Store) error {
		return store.Orphans.Send(context.Background(), disk.Id, storage.Archiver{}, func(*logv1.VolumeData) error { return nil })
	})
	if err == nil {
		for _, r := range holds {
			r.endsAt = 0
			r.mayGoEarly = false
		}
	}
}

func (t *trial) deleteOrphan(other *vm) {
	h := other.host
	disk, holds := t.pickOrphan(h)
	if disk == nil {
		return
	}

	t.retired = slices.DeleteFunc(t.retired, func(r *retiredData) bool { return slices.Contains(holds, r) })
	_ = h.call("delete the disk "+disk.Id, func(store *storage.Store) error { return store.Orphans.Delete(disk.Id) })
}
