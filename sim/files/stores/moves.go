package stores

import (
	"bytes"
	"context"
	"errors"
	"slices"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/files/strictfs"
	"github.com/blixard/blixard/vmm/storage"
)

// move takes the volumes of a VM to the other host.
type move struct {
	vm       *vm
	target   *host
	arriving []*volume
}

// isArriving reports whether the source of a VM's last move still has to keep its files.
func (vm *vm) isArriving() bool {
	return slices.ContainsFunc(vm.volumes, func(v *volume) bool { return v.supersedes != nil })
}

// beginMove records the arriving copies of a VM's volumes, or returns nil if the cluster would refuse the move.
func (t *trial) beginMove(vm *vm) *move {
	m := &move{vm: vm, target: t.hosts[1-slices.Index(t.hosts[:], vm.host)]}
	hasOlderCopy := slices.ContainsFunc(t.volumes, func(old *volume) bool {
		return old.host == m.target && slices.ContainsFunc(vm.volumes, func(v *volume) bool { return v.uid() == old.uid() })
	})
	if vm.revert != nil || vm.isArriving() || vm.hasImageWithoutVolume() || hasOlderCopy {
		return nil
	}

	copyID := t.nextIndex()
	t.Tracef("the VM %s begins the move %d to %s", vm.uid, copyID, m.target.name)
	for _, v := range vm.volumes {
		v.desired.Epoch = t.newEpoch()
		arriving := &volume{host: m.target, desired: proto.CloneOf(v.desired)}
		arriving.desired.CopyId = copyID
		arriving.desired.Arriving = true
		m.arriving = append(m.arriving, arriving)
	}
	t.volumes = append(t.volumes, m.arriving...)
	m.target.maySendLists()
	return m
}

// endMove gives the VM to the target, unless the move has failed or a user cancels it.
func (t *trial) endMove(m *move, err error) {
	if err != nil || t.Random.IntN(6) == 0 {
		t.Trace("the move is cancelled")
		for _, v := range m.arriving {
			t.requestRemoval(v, logv1.DeletionCause_DELETION_CAUSE_UNVERIFIED_COPY)
			v.desired.Deletion.Disposable = true
		}
		m.target.maySendLists()
		return
	}

	// The source keeps its files, until the target reports that its own are the volumes.
	t.Trace("the move is complete")
	for i, v := range m.arriving {
		source := m.vm.volumes[i]
		v.desired.Arriving = false
		v.desired.Epoch = t.newEpoch()
		v.desired.Created = source.desired.Created
		v.desired.Written = source.desired.Written
		v.data = source.data
		v.isLost = source.isLost
		v.supersedes = source
		t.volumes = without(t.volumes, source)
	}

	if m.vm.guest != nil {
		t.Failf(Newest, "the VM %s has moved, and its guest still writes the volumes on the source", m.vm.uid)
	}
	m.vm.host = m.target
	m.vm.volumes = m.arriving
	m.vm.snapshots = nil
	m.vm.hasRun = false
	if m.vm.runner != nil {
		m.vm.runner.stray = nil // the file stays on the source
	}
	m.target.maySendLists()
}

func (t *trial) moveOffline(vm *vm) {
	if vm.isRunning() {
		t.stop(vm)
	}
	if m := t.beginMove(vm); m != nil {
		t.endMove(m, t.copyOffline(m))
	}
}

func (t *trial) copyOffline(m *move) error {
	source := m.vm.host
	var leaving []storage.OpenVolume
	err := source.call("hand the volumes over", func(store *storage.Store) (err error) {
		if err := t.unlinkImages(store, m.vm); err != nil {
			return err
		}
		if err := store.Volumes.SettleRevert(m.vm.uid); err != nil {
			return err
		}
		leaving, err = store.Volumes.HandOver(m.vm.assignment())
		return err
	})
	if err != nil {
		return err
	}

	// The target reads what the source has sent, and does not learn of the source's errors in another way.
	for i, open := range leaving {
		t.disturb(source)
		var stream bytes.Buffer
		_ = source.call("send the volume "+open.Volume, func(store *storage.Store) error {
			return store.Volumes.Export(context.Background(), open, false, &stream, func() error { return nil })
		})

		err := m.target.call("receive the volume "+open.Volume, func(store *storage.Store) error {
			return store.Volumes.Import(proto.CloneOf(m.arriving[i].desired), &stream, nil)
		})
		if err != nil {
			return err
		}
		t.disturb(m.target)
	}
	return nil
}

// moveLive has the calls of a live migration, whose guest ends soon after it.
func (t *trial) moveLive(vm *vm) {
	if !vm.isRunning() || vm.runner != nil {
		return
	}
	m := t.beginMove(vm)
	if m == nil {
		return
	}

	t.endMove(m, t.copyLive(m))
	if m.target.daemon == nil {
		return
	}
	_ = m.target.call("end the incoming guest", func(store *storage.Store) (err error) {
		if vm.host == m.target {
			err = store.Volumes.Claim(vm.assignment().Volumes)
		}
		t.release(store, vm)
		return err
	})
}

func (t *trial) copyLive(m *move) error {
	var disks []storage.Disk
	err := m.target.call("prepare the incoming volumes", func(store *storage.Store) (err error) {
		disks, err = store.Volumes.AcquireIncoming(m.vm.uid, assignmentOf(m.vm, m.arriving).Volumes)
		return err
	})
	if err != nil {
		return err
	}

	hypervisor := m.target.disk.Start(strictfs.Faults{}, nil)
	for i, disk := range disks {
		file, err := hypervisor.Open(disk.Path, 0)
		if err != nil {
			return err
		}
		for slot, marker := range readMarkers(m.vm.guest.files[i]) {
			err = errors.Join(err, writeMarker(file, slot, marker))
		}
		if err := errors.Join(err, file.Sync()); err != nil {
			return err
		}
	}

	err = m.vm.host.call("hand the guest over", func(store *storage.Store) error { return store.Volumes.Claim(m.vm.assignment().Volumes) })
	t.stop(m.vm)
	return err
}
