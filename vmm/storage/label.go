package storage

import (
	"context"
	"errors"
	"os"
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/storage/blockserver"
	"github.com/blixard/blixard/vmm/storage/hostfs"
	"github.com/blixard/blixard/vmm/storage/replica"
)

// Each volume has a label, by which a restored cluster finds its newest file. Block servers write the labels of
// replicated volumes. This file writes those of all others, and passes a volume from one kind to the other.

// firstLabel returns the label of a new file, without its size.
func firstLabel(desired *logv1.DesiredVolume) *logv1.CopyLabel {
	if isMirror(desired) {
		return replica.NewLabel(desired.Replication)
	}
	if desired.Replication != nil || desired.Arriving {
		return &logv1.CopyLabel{}
	}
	return &logv1.CopyLabel{LastWriteEpoch: desired.Epoch, InSyncCopies: desired.InSyncCopies}
}

// isReplicated reports whether only a block server may write a volume.
func (v *Volumes) isReplicated(uid string) (bool, error) {
	return blockserver.IsReplicated(v.sys, v.dirOf(uid))
}

// readLabel returns the label of a volume, or nil if it is missing or damaged. Such a label fails when the volume is opened.
func (v *Volumes) readLabel(uid string) (*logv1.CopyLabel, error) {
	label, err := blockserver.ReadLabel(v.sys, v.dirOf(uid))
	if hostfs.IsUnknown(err) {
		return nil, err
	}
	return label, nil
}

// settleLabel makes the label of a volume with one copy read as it would after a power cut. A failed write or a killed daemon
// may have left an epoch that is only in the cache, and storeEpoch would take that as stored. Block servers settle their own labels.
func (v *Volumes) settleLabel(desired *logv1.DesiredVolume) error {
	if desired.Replication != nil {
		return nil
	}
	err := blockserver.SettleLabel(v.sys, v.dirOf(desired.Uid))
	if errors.Is(err, os.ErrNotExist) {
		return nil
	}
	return err
}

// ensureLabel returns the label of an existing volume. A label that a user has deleted is created again.
func (v *Volumes) ensureLabel(desired *logv1.DesiredVolume) (*logv1.CopyLabel, error) {
	if err := blockserver.CreateLabel(v.sys, v.dirOf(desired.Uid), firstLabel(desired)); err != nil {
		return nil, err
	}
	return blockserver.ReadLabel(v.sys, v.dirOf(desired.Uid))
}

// storeEpoch stores the epoch of a desired state without replication in the label of its file. That ends an earlier replication.
func (v *Volumes) storeEpoch(desired *logv1.DesiredVolume) error {
	label, err := v.ensureLabel(desired)
	if err != nil {
		return err
	}
	next, err := replica.SoleLabel(label, desired)
	if err != nil {
		return err
	}

	dir := v.dirOf(desired.Uid)
	isUnchanged := next == label
	if isUnchanged {
		isReplicated, err := v.isReplicated(desired.Uid)
		if isReplicated { // the replication has begun after this epoch
			return replica.ErrStaleDesiredState
		}
		return err
	}

	// The label is computed again, because a block server may have changed it before UpdateLabel has the lock.
	// The key goes before the new label is stored, because after a crash only the old label shows that this desired state is
	// the newer one.
	return blockserver.UpdateLabel(v.sys, dir, func(label *logv1.CopyLabel) (*logv1.CopyLabel, error) {
		next, err := replica.SoleLabel(label, desired)
		if err != nil {
			return nil, err
		}
		return next, blockserver.RemoveKey(v.sys, dir)
	})
}

// beginReplication gives a volume its key, unless the desired state is from a replication that has ended.
func (v *Volumes) beginReplication(desired *logv1.DesiredVolume) error {
	label, err := v.ensureLabel(desired)
	if err != nil {
		return err
	}

	isSole := label.Epoch == nil
	if isSole && replica.CompareEpochs(label.LastWriteEpoch, replica.VersionOf(desired)) > 0 {
		return replica.ErrStaleDesiredState
	}
	return blockserver.CreateKey(v.sys, v.dirOf(desired.Uid), v.sys.Random())
}

// serverEndTimeout is how long a start waits for the last block server of a volume that has one copy again.
const serverEndTimeout = 10 * time.Second

// AwaitBlockServers waits for the last block servers of those volumes of a starting VM that have one copy again.
// It returns only the error of ctx, because Acquire reports a server that remains.
func (v *Volumes) AwaitBlockServers(ctx context.Context, mounts []*logv1.VolumeConfig) error {
	for _, mount := range mounts {
		v.awaitEndOfReplication(ctx, mount.GetVolume())
	}
	return ctx.Err()
}

// awaitEndOfReplication waits while a block server keeps a guest from opening a volume directly.
func (v *Volumes) awaitEndOfReplication(ctx context.Context, assigned *logv1.DesiredVolume) {
	if !v.Has(assigned.GetUid()) {
		return
	}
	if isReplicated, _ := v.isReplicated(assigned.Uid); !isReplicated { // Acquire repeats the call
		return
	}

	isServed := func() bool {
		v.mu.Lock()
		defer v.mu.Unlock()

		desired := v.newestDesired(assigned)
		if desired.Arriving {
			return false
		}
		err := v.claim(desired)
		return errors.Is(err, blockserver.ErrServed)
	}

	poll(ctx, v.sys, serverEndTimeout, func() bool { return !isServed() })
}
