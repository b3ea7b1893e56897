package stores

import (
	"context"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/vmm/storage"
)

// snapshot is a snapshot that its host has reported.
type snapshot struct {
	uid  string
	data []markers // by volume of the VM
	sum  string    // as the host has reported it
}

// revert is the request to start a VM from a snapshot.
type revert struct {
	from  *snapshot
	index uint64
	// mayBeCommitted is set from the first attempt to commit on. Until a guest has run, either result is then right.
	mayBeCommitted bool
	isCancelled    bool
	hasRun         bool // the cluster has not learnt that yet, and repeats the request
	replaced       []*retiredData
}

func (t *trial) snapshotsOn(h *host) (list []*snapshot) {
	for _, vm := range t.vms {
		if vm.host == h {
			list = append(list, vm.snapshots...)
		}
	}
	return list
}

func (t *trial) takeSnapshot(vm *vm) {
	if !vm.isRunning() {
		return
	}

	s := &snapshot{uid: t.newUID()}
	for _, file := range vm.guest.files {
		s.data = append(s.data, exactly(readMarkers(file)))
	}

	if sum, err := vm.requestSnapshot(s.uid); err == nil {
		s.sum = sum
		vm.snapshots = append(vm.snapshots, s)
	}
}

// repeatSnapshot repeats a request that has succeeded, as a new daemon does.
func (t *trial) repeatSnapshot(vm *vm) {
	t.write(vm)
	for _, s := range vm.snapshots {
		if sum, err := vm.requestSnapshot(s.uid); err == nil && sum != s.sum {
			t.Failf(Intact, "a repeated request has replaced the snapshot %s", s.uid)
		}
	}
}

// requestSnapshot returns the checksum that the host reports for a snapshot.
func (vm *vm) requestSnapshot(uid string) (string, error) {
	var summary *logv1.SnapshotImage
	err := vm.host.call("take the snapshot "+uid, func(store *storage.Store) (err error) {
		summary, err = createSnapshot(store, vm, uid)
		return err
	})
	return summary.GetSha256(), err
}

func createSnapshot(store *storage.Store, vm *vm, uid string) (*logv1.SnapshotImage, error) {
	if existing, err := store.Snapshots.Find(uid); existing != nil || err != nil {
		return existing, err
	}
	if err := prepareCapture(store, vm); err != nil {
		return nil, err
	}

	return store.Snapshots.Create(context.Background(), uid, func(ctx context.Context, dir string) error {
		if err := store.Volumes.SaveDisks(ctx, dir, storage.VolumesOf(vm.assignment())); err != nil {
			return err
		}
		return new(storage.Manifest).Finalize(ctx, vm.host.daemon, dir)
	})
}

func (t *trial) deleteSnapshot(vm *vm) {
	if len(vm.snapshots) == 0 || vm.revert != nil {
		return
	}
	t.Tracef("the snapshot %s is deleted", vm.snapshots[0].uid)
	vm.snapshots = vm.snapshots[1:]
	vm.host.maySendLists()
}

func (t *trial) requestRevert(vm *vm) {
	if len(vm.snapshots) == 0 || vm.revert != nil {
		return
	}
	if vm.isRunning() {
		t.stop(vm)
	}

	vm.revert = &revert{from: chance.Pick(t.Random, vm.snapshots...), index: t.nextIndex()}
	t.Tracef("the VM %s is to start from the snapshot %s", vm.uid, vm.revert.from.uid)
	t.start(vm)
}

// cancelRevert makes the next start an ordinary one.
func (t *trial) cancelRevert(vm *vm) {
	if vm.revert == nil {
		return
	}
	t.Tracef("the revert of the VM %s ends", vm.uid)
	vm.revert.isCancelled = true
	if vm.revert.hasRun {
		vm.revert = nil
	}
}

// applyRevert reverts the volumes of a starting VM, and reports whether that was requested and not done yet.
func (t *trial) applyRevert(store *storage.Store, vm *vm) (isReverting bool, _ error) {
	r := vm.revert
	if r == nil || r.isCancelled {
		return false, nil
	}

	assignment := vm.assignment()
	isDone, err := store.Volumes.IsReverted(vm.uid, r.index, storage.VolumesOf(assignment))
	if err != nil || isDone {
		return false, err
	}

	from := &logv1.RestoreFrom{Uid: r.from.uid, Name: r.from.uid, Index: r.index, Deletion: &logv1.Deletion{
		Cause:  logv1.DeletionCause_DELETION_CAUSE_REVERTED,
		KeepMs: uint32(trashPeriod.Milliseconds()),
	}}
	return true, store.Volumes.Revert(context.Background(), assignment, from, store.Snapshots.Dir(r.from.uid))
}

func (t *trial) commitRevert(store *storage.Store, vm *vm) error {
	r := vm.revert
	if !r.mayBeCommitted && !vm.host.daemon.IsKilled {
		r.mayBeCommitted = true
		t.retireReplaced(vm)
	}

	if err := store.Volumes.CommitRevert(vm.uid, r.index, storage.VolumesOf(vm.assignment())); err != nil {
		return err
	}
	_ = store.Volumes.SettleRevert(vm.uid) // the end of the guest repeats the call
	return nil
}

// retireReplaced notes the data that a revert replaces. Those of an own disk go to the trash, and the others stay.
func (t *trial) retireReplaced(vm *vm) {
	for i, v := range vm.volumes {
		if v.data.permits(vm.revert.from.data[i].oldest()) { // the host may find nothing to replace
			continue
		}

		replaced := t.retire(v)
		if v.desired.Owner != "" {
			replaced.startPeriod(true)
		}
		vm.revert.replaced = append(vm.revert.replaced, replaced)
	}
}

// finishRevert follows the start of a guest. Sometimes the cluster does not learn that the revert is done.
func (t *trial) finishRevert(vm *vm) {
	if vm.revert == nil {
		return
	}
	vm.revert.hasRun = true
	if vm.revert.isCancelled || t.Random.IntN(2) == 0 {
		vm.revert = nil
	}
}
