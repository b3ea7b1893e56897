package storage

import (
	"errors"
	"fmt"
	"os"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// createIncoming creates an empty volume, marked as arriving, for a live migration to fill.
func (v *Volumes) createIncoming(o *logv1.VolumeOrder) error {
	// The migration may have ended before this Receive runs. Only a volume list from after its start can
	// show that. With an older list, the removal is still to come.
	if v.revision >= o.Copy && !slices.ContainsFunc(v.orders, func(now *logv1.VolumeOrder) bool {
		return now.Uid == o.Uid && now.Copy == o.Copy && now.Arriving && !now.Remove
	}) {
		return errors.New("this host does not expect the volume any more, because the migration has ended")
	}
	if v.exists(o.Uid) {
		r, err := v.readRecord(o.Uid)
		switch {
		case err != nil:
			return err
		case !r.Arriving:
			return fmt.Errorf("this host already has a volume with this uid in %s, which is not in the cluster's state: "+
				"move that directory away, and try again", v.dirOf(o.Uid))
		case v.isOpen(o.Uid):
			return fmt.Errorf("the copy of migration %d is still open", r.Copy)
		}
		// This copy is from a failed migration, and never became the volume.
		if err := os.RemoveAll(v.dirOf(o.Uid)); err != nil {
			return err
		}
	}
	return v.create(o, blankWriter(o))
}

// checkIncomingSpace returns an error unless the space that the arriving volumes reserve is free.
func (v *Volumes) checkIncomingSpace(mounts []*logv1.VolumeConfig) error {
	var bytes int64
	for _, m := range mounts {
		if m.GetVolume().GetArriving() {
			bytes += reservedBytes(m.Volume, int64(m.Volume.SizeMib)<<20)
		}
	}
	if bytes == 0 {
		return nil
	}
	return WrapDiskFull(v.checkSpace(bytes), ErrDiskFull)
}

// markArrived clears a volume's arriving mark, once the VM has the right to run here. A copy from
// another migration may be incomplete, and is an error.
func (v *Volumes) markArrived(uid string, copy uint64) error {
	r, err := v.readRecord(uid)
	switch {
	case err != nil || !r.Arriving:
		return nil // an unreadable record fails later, when the volume is opened
	case r.Copy != copy:
		return fmt.Errorf("%s has an incomplete copy of migration %d, which is not used as the volume", v.dirOf(uid), r.Copy)
	}
	r.Arriving = false
	return vmdir.WriteJSON(v.dirOf(uid), volumeFile, r)
}

// MarkArrived clears the arriving marks of the volumes of a migrated VM, before its guest runs here.
func (v *Volumes) MarkArrived(list []OpenVolume, migration uint64) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, o := range list {
		if err := v.markArrived(o.Volume, migration); err != nil {
			return err
		}
	}
	return nil
}
