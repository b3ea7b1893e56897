package storage

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"os"
	"slices"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// The cluster sends each host a list of orders, one for each volume that it should have or remove. This file keeps the
// newest list, and makes the volumes match it. An order that can't be applied now is pending or has failed, and is
// applied again later.

// SetOrders takes a list of orders unless it is outdated, applies those that are new or have failed, and reports the inventory.
func (v *Volumes) SetOrders(orders []*logv1.VolumeOrder, revision uint64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if revision < v.revision {
		return
	}

	isFirst := v.revision == 0
	changed := v.replaceOrders(orders)
	v.revision = revision
	if isFirst {
		changed = v.allUIDs()
	}

	v.syncServersOf(changed...) // a guest may be waiting for a Drop, and a removal may be slow
	v.applyOrders(changed...)
	if isFirst && v.servers != nil {
		v.servers.Sweep()
	}
	v.publish(v.inventory()) // also without a change, because the inventory confirms the revision
}

// replaceOrders stores a list, and returns the volumes whose orders have changed, ended or not been carried out.
func (v *Volumes) replaceOrders(orders []*logv1.VolumeOrder) (changed []string) {
	earlier := v.orders
	v.orders = make(map[string]*logv1.VolumeOrder, len(orders))
	for _, order := range orders {
		v.orders[order.Uid] = proto.CloneOf(order)
		isUnfinished := v.failed[order.Uid] != "" || v.pending[order.Uid]
		if isUnfinished || !proto.Equal(order, earlier[order.Uid]) {
			changed = append(changed, order.Uid)
		}
		delete(earlier, order.Uid)
	}
	return slices.AppendSeq(changed, maps.Keys(earlier))
}

// ConfirmOrders records that the cluster has sent all its orders. A host that has never had a volume gets
// none, although it can have the volumes of the node that it was before.
func (v *Volumes) ConfirmOrders() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.confirmed = true
}

// newestOrder returns an assignment's order for a volume, unless the host's list has a newer one.
func (v *Volumes) newestOrder(assigned *logv1.VolumeOrder) *logv1.VolumeOrder {
	return replica.NewerOrder(assigned, v.orders[assigned.GetUid()])
}

// RetryOrders reads all volumes, applies their orders again, and reports any change.
func (v *Volumes) RetryOrders() {
	v.mu.Lock()
	defer v.mu.Unlock()
	v.applyOrders(v.allUIDs()...)
	v.publishIfChanged()
}

// ApplyPending applies the orders that have waited for a VM or a block server, and reports any change.
func (v *Volumes) ApplyPending() {
	v.mu.Lock()
	defer v.mu.Unlock()
	if len(v.pending) == 0 {
		return
	}
	v.applyOrders(slices.Sorted(maps.Keys(v.pending))...)
	v.publishIfChanged()
}

// applyOrders applies the orders of some volumes, and reads these volumes again.
func (v *Volumes) applyOrders(uids ...string) {
	for _, uid := range uids {
		delete(v.failed, uid)
		delete(v.pending, uid)
		order := v.orders[uid]
		if order == nil {
			continue
		}

		err := v.applyOrder(order)
		switch {
		case err == nil:
		case errors.Is(err, errOtherCopy): // the report shows the id of that copy
		case errors.Is(err, replica.ErrStaleOrder): // an assignment was faster than the list
		case errors.Is(err, blockserver.ErrServed): // the block server is about to end
			v.pending[uid] = true
		default:
			v.failed[uid] = err.Error()
			v.log.Warn("a volume can't be used", "err", err)
		}
	}

	v.syncServersOf(uids...)
	v.reread(uids...)
}

func (v *Volumes) applyOrder(order *logv1.VolumeOrder) error {
	if err := CheckUID(order.Uid); err != nil {
		return err
	}

	exists := v.exists(order.Uid)
	isInUse := v.isInUse(order.Uid)
	switch {
	case order.Remove:
		return v.remove(order)
	case order.Arriving: // the move creates the volume
		return nil
	case exists && order.Replication != nil:
		return v.ensure(order)
	case exists && isInUse: // the volume grows later
		return v.claim(order)
	case isInUse:
		return nil
	case order.Written && v.isNew(order): // an upload or a start creates the volume
		return nil
	}
	return v.ensure(order)
}

// ensure creates or grows a volume. A volume that existed before and is missing is an error.
func (v *Volumes) ensure(order *logv1.VolumeOrder) error {
	var err error
	if v.exists(order.Uid) {
		err = v.update(order)
	} else {
		err = v.createBlank(order)
	}

	if isOutOfSpace(err) {
		return fmt.Errorf("%w: %s: %w", ErrDiskFull, describe(order), err)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", describe(order), err)
	}
	return nil
}

// update applies an order to the existing directory of its volume.
func (v *Volumes) update(order *logv1.VolumeOrder) error {
	if err := v.claim(order); err != nil {
		return err
	}
	if order.Replication != nil {
		return v.ensureCopy(order)
	}
	return v.grow(order)
}

// createBlank creates an empty volume, unless that would take the place of data.
func (v *Volumes) createBlank(order *logv1.VolumeOrder) error {
	if order.Created || v.hasExisted(order) {
		return missingError(v.dirOf(order.Uid))
	}
	if order.Written && !isMirror(order) { // a mirror gets its data from the writer
		return errors.New("the data have not arrived yet")
	}

	if err := v.checkSpace(reservedBytes(order, orderedBytes(order))); err != nil {
		return err
	}
	return v.install(order, FillBlank(context.Background(), order))
}

// grow grows an unused volume to the ordered size, and records the size of its file. A shrunk file is an error.
func (v *Volumes) grow(order *logv1.VolumeOrder) error {
	current, err := v.inspect(order.Uid)
	if err != nil {
		return err
	}
	if current.Format != formatOrRaw(order.Format) {
		return fmt.Errorf("the volume should have the format %v, and %s has %v", order.Format, v.dirOf(order.Uid), current.Format)
	}
	if current.Format == directoryFormat {
		return nil
	}
	if current.SizeMib >= order.SizeMib {
		return v.recordSize(order)
	}

	size := orderedBytes(order)
	growth := size - int64(current.SizeMib)<<20
	if err := v.checkSpace(reservedBytes(order, growth)); err != nil {
		return err
	}
	if err := v.growFile(order.Uid, size); err != nil {
		return err
	}
	return v.recordSize(order)
}

// growFile durably gives the file of a volume size bytes.
func (v *Volumes) growFile(uid string, size int64) error {
	f, err := os.OpenFile(v.DiskPath(uid), os.O_RDWR|unix.O_NOFOLLOW, 0)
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

// remove deletes a volume, unless it is in use.
func (v *Volumes) remove(order *logv1.VolumeOrder) error {
	isGone := !v.exists(order.Uid) && v.busy[order.Uid] == ""
	if isGone || v.isStaleRemoval(order) {
		return nil
	}

	if why := v.whyNotRemovable(order.Uid); why != "" {
		return fmt.Errorf("can't remove the volume %s: %s", order.Name, why)
	}
	if err := v.keepIfShrunk(order); err != nil {
		return fmt.Errorf("can't remove the volume %s: %w", order.Name, err)
	}

	delete(v.existed, order.Uid)
	delete(v.lastCopyID, order.Uid)
	return v.discard(order.Uid)
}

// isStaleRemoval reports whether an order to remove a volume may be meant for another file than the present one.
func (v *Volumes) isStaleRemoval(order *logv1.VolumeOrder) bool {
	record, err := v.readRecord(order.Uid)
	if err != nil {
		// The uid alone decides, except for an arriving copy, which may have become the volume.
		return order.Arriving
	}

	hasArrivedSince := order.Arriving && !record.Arriving
	return record.CopyID != order.CopyId || hasArrivedSince
}

// whyNotRemovable returns what still uses a volume, or "".
func (v *Volumes) whyNotRemovable(uid string) string {
	for vm := range v.open[uid] {
		return "VM " + vm + " has it open"
	}
	if why := v.busy[uid]; why != "" {
		return why
	}
	if err := v.checkUnused(uid); errors.Is(err, ErrInUse) {
		return err.Error()
	}
	return ""
}

// discard atomically removes the directory of a volume.
func (v *Volumes) discard(uid string) error {
	trash := trashPath(v.trash, "volume", uid)
	if err := durable.Rename(v.dirOf(uid), trash); err != nil {
		return err
	}
	v.removeEmptySaved(uid)

	go func() { // a large file takes long, and the proposals of block servers need the lock
		if err := os.RemoveAll(trash); err != nil {
			v.log.Warn("failed to delete the file of a removed volume; trying again at the next start of the daemon", "err", err)
		}
	}()
	return nil
}

// unreserve ends a reservation, applies the order that may have waited for it, and reports the volume.
func (v *Volumes) unreserve(uid string) {
	v.mu.Lock()
	defer v.mu.Unlock()
	delete(v.busy, uid)
	v.applyOrders(uid)
	v.publishIfChanged()
}
