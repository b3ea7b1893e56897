package storage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// The cluster sends each host a list with the desired state of each volume that it should have or remove. This file keeps the
// newest list, and makes the volumes match it. A desired state that can't be applied now is pending or has failed, and is
// applied again later.

// SetDesired takes a list unless it is outdated, reconciles the volumes that are new or have failed, and reports the inventory.
func (v *Volumes) SetDesired(desiredVolumes []*logv1.DesiredVolume, revision uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if revision < v.revision {
		return
	}

	isFirst := v.revision == 0
	changed := v.replaceDesired(desiredVolumes)
	v.revision = revision
	if isFirst {
		changed = v.allUIDs()
	}

	v.reconcileServersOf(changed...) // a guest may be waiting for a Drop, and a removal may be slow
	v.reconcileAll(changed...)
	if isFirst && v.servers != nil {
		v.servers.Sweep()
	}
	v.publish(v.inventory()) // also without a change, because the inventory confirms the revision
}

// replaceDesired stores a list, and returns the volumes whose desired state has changed, ended or not been reached.
func (v *Volumes) replaceDesired(desiredVolumes []*logv1.DesiredVolume) (changed []string) {
	earlier := v.desired
	v.desired = make(map[string]*logv1.DesiredVolume, len(desiredVolumes))
	for _, desired := range desiredVolumes {
		v.desired[desired.Uid] = proto.CloneOf(desired)
		isUnfinished := v.failed[desired.Uid] != "" || v.pending[desired.Uid]
		if isUnfinished || !proto.Equal(desired, earlier[desired.Uid]) {
			changed = append(changed, desired.Uid)
		}
		delete(earlier, desired.Uid)
	}
	return append(changed, slices.Sorted(maps.Keys(earlier))...)
}

// ConfirmDesired records that the cluster has sent all desired volumes. A host that has never had a volume gets
// none, although it can have the volumes of the node that it was before.
func (v *Volumes) ConfirmDesired() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.confirmed = true
}

// newestDesired returns an assignment's desired state for a volume, unless the host's list has a newer one.
func (v *Volumes) newestDesired(assigned *logv1.DesiredVolume) *logv1.DesiredVolume {
	return replica.NewerDesired(assigned, v.desired[assigned.GetUid()])
}

// RetryReconcile reads all volumes, reconciles them again, and reports any change.
func (v *Volumes) RetryReconcile() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.reconcileAll(v.allUIDs()...)
	v.publishIfChanged()
}

// ApplyPending reconciles the volumes that have waited for a VM or a block server, and reports any change.
func (v *Volumes) ApplyPending() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.pending) == 0 {
		return
	}
	v.reconcileAll(slices.Sorted(maps.Keys(v.pending))...)
	v.publishIfChanged()
}

// reconcileAll reconciles some volumes, and reads these volumes again.
func (v *Volumes) reconcileAll(uids ...string) {
	for _, uid := range uids {
		delete(v.failed, uid)
		delete(v.pending, uid)
		desired := v.desired[uid]
		if desired == nil {
			continue
		}

		err := v.reconcileVolume(desired)
		switch {
		case err == nil:
		case errors.Is(err, errOtherCopy): // the report shows the id of that copy
		case errors.Is(err, replica.ErrStaleDesiredState): // an assignment was faster than the list
		case errors.Is(err, blockserver.ErrServed): // the block server is about to end
			v.pending[uid] = true
		default:
			v.failed[uid] = err.Error()
			v.log.Warn("a volume can't be used", "err", err)
		}
	}

	v.reconcileServersOf(uids...)
	v.reread(uids...)
}

func (v *Volumes) reconcileVolume(desired *logv1.DesiredVolume) error {
	if err := CheckUID(desired.Uid); err != nil {
		return err
	}

	mayExist := v.mayExist(desired.Uid)
	isInUse := v.isInUse(desired.Uid)
	switch {
	case desired.Remove:
		return v.remove(desired)
	case desired.Arriving: // the move creates the volume
		return nil
	case mayExist && desired.Replication != nil:
		return v.ensure(desired)
	case mayExist && isInUse: // the volume grows later
		return v.claim(desired)
	case isInUse:
		return nil
	case desired.Written && v.isNew(desired): // an upload or a start creates the volume
		return nil
	}
	return v.ensure(desired)
}

// ensure creates or grows a volume. A volume that existed before and is missing is an error.
func (v *Volumes) ensure(desired *logv1.DesiredVolume) error {
	var err error
	if v.mayExist(desired.Uid) {
		err = v.update(desired)
	} else {
		err = v.createBlank(desired)
	}

	if isOutOfSpace(err) {
		return fmt.Errorf("%w: %s: %w", ErrDiskFull, describe(desired), err)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", describe(desired), err)
	}
	return nil
}

// update applies a desired state to the existing directory of its volume.
func (v *Volumes) update(desired *logv1.DesiredVolume) error {
	if err := v.claim(desired); err != nil {
		return err
	}
	if desired.Replication != nil {
		return v.ensureCopy(desired)
	}
	return v.grow(desired)
}

// createBlank creates an empty volume, unless that would take the place of data.
func (v *Volumes) createBlank(desired *logv1.DesiredVolume) error {
	if desired.Created || v.hasExisted(desired) {
		return missingError(v.dirOf(desired.Uid))
	}
	if replica.IsWithdrawnMirror(desired, v.desired[desired.Uid], v.revision) {
		return errors.New("this host does not expect the copy any more")
	}
	if desired.Written && !isMirror(desired) { // a mirror gets its data from the writer
		return errors.New("the data have not arrived yet")
	}

	if err := v.checkSpace(reservedBytes(desired, desiredBytes(desired))); err != nil {
		return err
	}
	return v.install(desired, FillBlank(context.Background(), desired))
}

// grow grows an unused volume to the desired size, and records the size of its file. A shrunk file is an error.
func (v *Volumes) grow(desired *logv1.DesiredVolume) error {
	current, err := v.inspect(desired.Uid)
	if err != nil {
		return err
	}
	if current.Format != formatOrRaw(desired.Format) {
		return fmt.Errorf("the volume should have the format %v, and %s has %v", desired.Format, v.dirOf(desired.Uid), current.Format)
	}
	if current.Format == directoryFormat {
		return nil
	}
	if current.SizeMib >= desired.SizeMib {
		return v.recordSize(desired)
	}

	size := desiredBytes(desired)
	growth := size - int64(current.SizeMib)<<20
	if err := v.checkSpace(reservedBytes(desired, growth)); err != nil {
		return err
	}
	if err := v.growFile(desired.Uid, size); err != nil {
		return err
	}
	return v.recordSize(desired)
}

// growFile durably gives the file of a volume size bytes.
func (v *Volumes) growFile(uid string, size int64) error {
	f, err := v.sys.Open(v.DiskPath(uid), unix.O_NOFOLLOW)
	if err != nil {
		return err
	}
	defer f.Close() // the sync reports the errors of the writes

	if err := v.checkUnused(uid); err != nil {
		return err
	}
	if err := f.Truncate(size); err != nil {
		return err
	}

	// Without the sync, a power cut could take back a size that the cluster and a guest have seen.
	return f.Sync()
}

// remove moves a volume to the trash, unless it is in use.
func (v *Volumes) remove(desired *logv1.DesiredVolume) error {
	isGone := !v.mayExist(desired.Uid) && v.busy[desired.Uid] == ""
	if isGone {
		return nil
	}
	if isStale, err := v.isStaleRemoval(desired); err != nil || isStale {
		return err
	}

	if why := v.whyNotRemovable(desired.Uid); why != "" {
		return fmt.Errorf("can't remove the volume %s: %s", desired.Name, why)
	}
	if err := v.keepIfShrunk(desired); err != nil {
		return fmt.Errorf("can't remove the volume %s: %w", desired.Name, err)
	}
	if err := v.keepInTrash(desired); err != nil {
		return fmt.Errorf("can't move the volume %s to the trash: %w", desired.Name, err)
	}

	delete(v.existed, desired.Uid)
	delete(v.lastCopyID, desired.Uid)
	return v.discard(desired.Uid)
}

// isStaleRemoval reports whether a request to remove a volume may be meant for another file than the present one.
func (v *Volumes) isStaleRemoval(desired *logv1.DesiredVolume) (bool, error) {
	record, err := v.readRecord(desired.Uid)
	if hostfs.IsUnknown(err) {
		return false, err
	}
	if err != nil {
		// The uid alone decides, except for an arriving copy, which may have become the volume.
		return desired.Arriving, nil
	}

	hasArrivedSince := desired.Arriving && !record.Arriving
	return record.CopyID != desired.CopyId || hasArrivedSince, nil
}

// whyNotRemovable returns what still uses a volume, or "".
func (v *Volumes) whyNotRemovable(uid string) string {
	if v.isOpen(uid) {
		return "VM " + v.usersOf(uid)[0] + " has it open"
	}
	if why := v.busy[uid]; why != "" {
		return why
	}
	if err := v.checkUnused(uid); mayBeInUse(err) {
		return err.Error()
	}
	return ""
}

// discard atomically removes the directory of a volume.
func (v *Volumes) discard(uid string) error {
	garbage := garbagePath(v.sys, v.garbage, "volume", uid)
	if err := durable.RenameIn(v.sys, v.dirOf(uid), garbage); err != nil {
		return err
	}
	v.removeEmptySaved(uid)

	v.sys.Go(func() { // a large file takes long, and the proposals of block servers need the lock
		if err := v.sys.RemoveAll(garbage); err != nil {
			v.log.Warn("failed to delete the file of a removed volume; trying again at the next start of the daemon", "err", err)
		}
	})
	return nil
}

// unreserve ends a reservation, applies the desired state that may have waited for it, and reports the volume.
func (v *Volumes) unreserve(uid string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.busy, uid)
	v.reconcileAll(uid)
	v.publishIfChanged()
}
