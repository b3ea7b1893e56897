package cluster

import (
	"bytes"
	"cmp"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/mark"
)

// A restore may read for hours, so an interruption must not cost the volumes that are complete. Such a volume stays an
// item of its ended session for Limits.StagedAge, and the next attempt moves it into its own session.
//
// No VM can use a staged volume, so it still has the content of its key. The earlier session need not have ended,
// because that takes up to sessionTTL after the loss of its client. If that restore is still running, it is refused
// when it puts its volumes in place.

// isPopulated reports whether a volume, which may be nil, is staged and has received its data.
func isPopulated(volume *logv1.ClusterVolume) bool {
	return volume.IsStaged() && volume.IsCreated() && volume.Status.Phase == logv1.VolumePhase_VOLUME_PHASE_READY
}

// keepsItem reports whether an item of an ended session waits for another attempt of its restore.
func (s *State) keepsItem(session *logv1.Session, item *logv1.SessionItem) bool {
	return item.RestoreKey != nil && s.meta.LoggedTime <= session.KeepUntil && isPopulated(s.VolumeByUID(item.Uid))
}

// KeptVolumes calls f for each populated volume that a restore can take over, with its key, until f returns false.
func (s *State) KeptVolumes(f func(*logv1.ClusterVolume, *logv1.RestoreKey) bool) {
	for session := range s.Sessions {
		for _, item := range session.Items {
			volume := s.VolumeByUID(item.Uid)
			if item.RestoreKey != nil && isPopulated(volume) && !f(volume, item.RestoreKey) {
				return
			}
		}
	}
}

// KeptVolumesFor returns the populated volumes that can take the place of a new one, on any host.
func (s *State) KeptVolumesFor(wanted *logv1.StagedVolume) (list []*logv1.ClusterVolume) {
	for volume, key := range s.KeptVolumes {
		hasKey := wanted.Key != nil && key.Target == wanted.Key.Target && bytes.Equal(key.Content, wanted.Key.Content)
		hasSpec := volume.Spec.SizeMib == wanted.SizeMib && volume.Spec.Format == cmp.Or(wanted.Format, logv1.VolumeFormat_VOLUME_FORMAT_RAW)
		if hasKey && hasSpec {
			list = append(list, volume)
		}
	}
	return list
}

// takeKept removes a volume from the session that has it. The caller adds it to the session of the entry.
func (tx *tx) takeKept(uid string) {
	mark.Reach("restores: a volume of an interrupted restore is reused")

	isVolume := func(item *logv1.SessionItem) bool { return item.Uid == uid }
	for _, old := range slices.Collect(tx.Sessions) {
		if !slices.ContainsFunc(old.Items, isVolume) {
			continue
		}

		session := clone(old)
		session.Items = slices.DeleteFunc(session.Items, isVolume)
		if session.Ended && len(session.Items) == 0 {
			tx.deleteRecord(sessionKey(session.Id))
		} else {
			tx.putRecord(sessionKey(session.Id), session)
		}
	}
}

// dropSuperseded deletes the volumes that ended sessions keep for the targets of an operation, which has not reused them.
func (tx *tx) dropSuperseded(op *logv1.StageVolumesOp) {
	for _, session := range slices.Collect(tx.Sessions) {
		for _, item := range session.Items {
			hasTarget := func(wanted *logv1.StagedVolume) bool { return wanted.Key.GetTarget() == item.RestoreKey.Target }
			if session.Ended && item.RestoreKey != nil && slices.ContainsFunc(op.Volumes, hasTarget) {
				tx.removeItem(item)
			}
		}
	}
}
