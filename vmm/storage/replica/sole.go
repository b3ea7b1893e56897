package replica

import (
	"errors"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
)

// A volume with one copy has no sessions, so its host writes the label. Its epochs and the versions of replicated
// volumes are both positions in the cluster's log. They order the times with and without mirrors.

// ErrStaleDesiredState means that the label of a file is newer than a desired state for it.
var ErrStaleDesiredState = errors.New("the number of copies has changed, and the cluster has not sent their new list")

// VersionOf returns the position of a desired state in the history of its volume, or nil if it has none.
func VersionOf(desired *logv1.DesiredVolume) *logv1.Incarnation {
	if r := desired.GetReplication(); r != nil {
		return &logv1.Incarnation{Generation: r.Generation, Index: r.Version}
	}
	return desired.GetEpoch()
}

// NewerDesired returns b if it supersedes a, and otherwise a. Either may be nil.
func NewerDesired(a, b *logv1.DesiredVolume) *logv1.DesiredVolume {
	if a.GetArriving() || b.GetArriving() || b.GetRemove() {
		return a
	}
	if CompareEpochs(VersionOf(a), VersionOf(b)) < 0 {
		return b
	}
	return a
}

// IsWithdrawnMirror reports whether an assignment describes a mirror that the host's list of volumes has ended since.
// listed is the entry of that list for the same volume, or nil.
//
// A host must not create such a mirror. Suppose that a move is cancelled while the start of its target is queued. The host
// reports the mirror as gone, and the cluster forgets it, so nothing would ever remove a file that the start creates.
func IsWithdrawnMirror(assigned, listed *logv1.DesiredVolume, listRevision uint64) bool {
	replication := assigned.GetReplication()
	if replication == nil || replication.Writer {
		return false
	}

	isListed := listed != nil && listed.CopyId == assigned.CopyId && !listed.Remove
	return listRevision >= replication.Version && !isListed
}

// SoleLabel returns the label that the only copy of a volume must have before a guest writes it, or is handed over.
// The desired state has no replication. The result is label itself if nothing must be stored.
func SoleLabel(label *logv1.CopyLabel, desired *logv1.DesiredVolume) (*logv1.CopyLabel, error) {
	if label.GetEpoch() != nil && CompareEpochs(desired.Epoch, label.Epoch) <= 0 {
		return nil, ErrStaleDesiredState
	}
	if label.GetPartial() {
		return nil, ErrPartial
	}
	if CompareEpochs(desired.Epoch, label.GetLastWriteEpoch()) <= 0 {
		return label, nil
	}

	// The checkpoints and the log of earlier sessions don't cover the writes that follow.
	return &logv1.CopyLabel{LastWriteEpoch: desired.Epoch, InSyncCopies: desired.InSyncCopies, SizeBytes: label.GetSizeBytes()}, nil
}
