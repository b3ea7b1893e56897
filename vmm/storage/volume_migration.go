package storage

import (
	"errors"
	"fmt"
	"path/filepath"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/durable/vfs"
)

// createIncoming creates an empty volume, marked as arriving, for a live migration to fill.
func (v *Volumes) createIncoming(desired *logv1.DesiredVolume) error {
	if err := v.prepareArrival(desired); err != nil {
		return err
	}
	return v.install(desired, fillZeros(desired))
}

// prepareArrival checks that an arriving volume is still expected, and removes the rest of an earlier move.
func (v *Volumes) prepareArrival(desired *logv1.DesiredVolume) error {
	// The migration may have ended before this action runs. Only a volume list from after its start can
	// show that. With an older list, the removal is still to come.
	listed := v.desired[desired.Uid]
	isListNewer := v.revision >= desired.CopyId // Copy is the log index of the migration
	isExpected := listed.GetArriving() && listed.CopyId == desired.CopyId && !listed.Remove
	if isListNewer && !isExpected {
		return errors.New("this host does not expect the volume any more, because the migration has ended")
	}
	if !v.mayExist(desired.Uid) {
		return nil
	}

	record, err := v.readRecord(desired.Uid)
	switch {
	case err != nil:
		return err
	case !record.Arriving:
		return fmt.Errorf("this host already has a volume with this uid in %s, which is not in the cluster's state: "+
			"attach or delete it ('blixard disk list --orphaned'), and try again", v.dirOf(desired.Uid))
	case v.isOpen(desired.Uid):
		return fmt.Errorf("the copy of migration %d is still open", record.CopyID)
	}

	// This copy has never become the volume.
	return v.discard(desired.Uid)
}

// checkIncomingSpace returns an error unless the space that the arriving volumes reserve is free.
func (v *Volumes) checkIncomingSpace(mounts []*logv1.VolumeConfig) error {
	var bytes int64
	for _, mount := range mounts {
		if mount.GetVolume().GetArriving() {
			bytes += reservedBytes(mount.Volume, desiredBytes(mount.Volume))
		}
	}
	if bytes == 0 {
		return nil
	}
	return WrapDiskFull(v.checkSpace(bytes), ErrDiskFull)
}

// claim makes an existing file the desired volume: it stores the epoch, and clears the arriving mark.
func (v *Volumes) claim(desired *logv1.DesiredVolume) error {
	record, err := v.readRecord(desired.Uid)
	switch {
	case err != nil:
		return err
	case record.CopyID != desired.CopyId && record.Arriving:
		return fmt.Errorf("%s has an incomplete copy of migration %d, which is not used as the volume", v.dirOf(desired.Uid), record.CopyID)
	case record.CopyID != desired.CopyId:
		return errOtherCopy
	}

	// The epoch is durable before the mark is cleared, because the source then deletes its file and its label. After a
	// crash between the two steps, the source still has both.
	if record.Arriving {
		if err := v.settleLabel(desired); err != nil {
			return err
		}
	}
	if desired.Replication == nil {
		if err := v.storeEpoch(desired); err != nil {
			return err
		}
	}

	claimed := record
	claimed.Arriving = false

	// A volume from a backup gets its name and its owner after its data. Users and a restored cluster find the file by them.
	if record.Owner == "" {
		claimed.Name = desired.Name
		claimed.Owner = desired.Owner
		claimed.Disk = desired.Disk
	}

	if claimed == record {
		return nil
	}
	return vfs.WriteJSON(v.sys, filepath.Join(v.dirOf(desired.Uid), volumeFile), claimed)
}

// Claim labels the volumes of a moving VM with their desired epochs, and clears their arriving marks. The source
// calls Claim before the handover, and the target before the guest runs.
func (v *Volumes) Claim(mounts []*logv1.VolumeConfig) error {
	v.mu.Lock()
	defer v.mu.Unlock()
	defer v.report(uidsOf(mounts)...)

	for _, mount := range mounts {
		desired := v.newestDesired(mount.GetVolume())
		if !v.Has(desired.GetUid()) {
			continue
		}
		if err := v.settleLabel(desired); err != nil {
			return fmt.Errorf("%s: %w", describe(desired), err)
		}
		if err := v.claim(desired); err != nil {
			return fmt.Errorf("%s: %w", describe(desired), err)
		}
	}
	return nil
}

// CheckClaimed returns an error if one of the volumes of an incoming guest still has its arriving mark. Claim misses a
// volume that an update has removed from the spec since the switch, so that one waits for the host's list of desired volumes.
func (v *Volumes) CheckClaimed(list []OpenVolume) error {
	v.mu.Lock()
	defer v.mu.Unlock()

	for _, volume := range list {
		if !v.Has(volume.Volume) {
			continue
		}

		record, err := v.readRecord(volume.Volume)
		if err != nil {
			return fmt.Errorf("the disk %s: %w", volume.Disk, err)
		}
		if record.Arriving {
			return fmt.Errorf("the cluster has not confirmed the arrival of the disk %s yet", volume.Disk)
		}
	}
	return nil
}
