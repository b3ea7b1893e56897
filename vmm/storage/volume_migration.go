package storage

import (
	"errors"
	"fmt"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/shim/vmdir"
)

// createIncoming creates an empty volume, marked as arriving, for a live migration to fill.
func (v *Volumes) createIncoming(o *logv1.VolumeOrder) error {
	if err := v.prepareArrival(o); err != nil {
		return err
	}
	return v.install(o, fillBlank(o))
}

// prepareArrival checks that an arriving volume is still expected, and removes the rest of an earlier move.
func (v *Volumes) prepareArrival(o *logv1.VolumeOrder) error {
	// The migration may have ended before this action runs. Only a volume list from after its start can
	// show that. With an older list, the removal is still to come.
	listed := v.orders[o.Uid]
	isExpected := listed.GetArriving() && listed.Copy == o.Copy && !listed.Remove
	if v.revision >= o.Copy && !isExpected {
		return errors.New("this host does not expect the volume any more, because the migration has ended")
	}
	if !v.exists(o.Uid) {
		return nil
	}

	r, err := v.readRecord(o.Uid)
	switch {
	case err != nil:
		return err
	case !r.Arriving:
		return fmt.Errorf("this host already has a volume with this uid in %s, which is not in the cluster's state: "+
			"attach or delete it ('blixard disk list --orphaned'), and try again", v.dirOf(o.Uid))
	case v.isOpen(o.Uid):
		return fmt.Errorf("the copy of migration %d is still open", r.Copy)
	}

	// This copy has never become the volume.
	return v.discard(o.Uid)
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

// claim makes an existing file the volume of an order: it stores the epoch, and clears the arriving mark.
func (v *Volumes) claim(o *logv1.VolumeOrder) error {
	r, err := v.readRecord(o.Uid)
	switch {
	case err != nil:
		return err
	case r.Copy != o.Copy && r.Arriving:
		return fmt.Errorf("%s has an incomplete copy of migration %d, which is not used as the volume", v.dirOf(o.Uid), r.Copy)
	case r.Copy != o.Copy:
		return errOtherCopy
	}

	// The epoch comes first, because the source deletes its file and its label when the mark is gone.
	if o.Replication == nil {
		if err := v.storeEpoch(o); err != nil {
			return err
		}
	}
	if !r.Arriving {
		return nil
	}
	r.Arriving = false
	return vmdir.WriteJSON(v.dirOf(o.Uid), volumeFile, r)
}

// Claim labels the volumes of a moving VM with the epochs of their orders, and clears their arriving marks. The source
// calls Claim before the handover, and the target before the guest runs.
func (v *Volumes) Claim(mounts []*logv1.VolumeConfig) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	defer v.report(uidsOf(mounts)...)

	for _, m := range mounts {
		o := v.newestOrder(m.GetVolume())
		if !v.Has(o.GetUid()) {
			continue
		}
		if err := v.claim(o); err != nil {
			return fmt.Errorf("%s: %w", describe(o), err)
		}
	}
	return nil
}
