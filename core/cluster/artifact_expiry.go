package cluster

import (
	"cmp"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/mark"
)

// An artifact that no VM, generation, snapshot or kernel refers to is kept according to its names:
//
//	a name from a user          until a user deletes it
//	only names from deploys     for Settings.image_retention_ms
//	no name                     for Limits.ArtifactAge
//
// The periods count in logged time, so no wall clock shortens them.
//
// Invariant: nothing is collected while a session is open. Suppose that a deploy finds app:1 in the cluster, a minute before the
// end of its week, and then builds another image for ten minutes. The deploy has held a session since before it looked, so
// app:1 is still there for its VM. Backups and restores have sessions too.

// expiryClockStep is the longest pause of the log while an image waits for its expiry. A new leader continues from the time of
// the last entry, so a week would never pass on an idle machine that is switched off each night.
const expiryClockStep = 3600 * record.Second

// isExpiring reports whether an artifact is an image of a deploy whose period runs.
func isExpiring(artifact *logv1.ArtifactRecord) bool {
	return record.ImageExpires(artifact) && artifact.UnusedSince != 0
}

// awaitsCollection reports whether an artifact is collected unless something uses or names it.
func awaitsCollection(artifact *logv1.ArtifactRecord) bool {
	return isUnused(artifact) || isExpiring(artifact)
}

// imageRetentionMs returns the period of the images of deploys. A missing setting must not mean that they expire at once.
func (s *State) imageRetentionMs() uint32 {
	return cmp.Or(s.meta.GetSettings().GetImageRetentionMs(), record.DefaultSettings().ImageRetentionMs)
}

// expiredArtifact returns an artifact whose period has ended at loggedTime, or nil.
func (s *State) expiredArtifact(loggedTime uint64) *logv1.ArtifactRecord {
	_, digest, exists := s.idx.UnusedArtifacts.Min()
	if exists && s.Artifact(digest).UnusedSince+s.retention.ArtifactAge < loggedTime {
		return s.Artifact(digest)
	}

	_, digest, exists = s.idx.ExpiringImages.Min()
	if exists && s.Artifact(digest).UnusedSince+uint64(s.imageRetentionMs())*record.Millisecond < loggedTime {
		return s.Artifact(digest)
	}
	return nil
}

// isCollectionHeld reports whether a deploy, a backup or a restore may be under way.
func (s *State) isCollectionHeld() bool {
	for session := range s.Sessions {
		if !session.Ended {
			return true
		}
	}
	return s.IsBeingRestored()
}

// artifactDue reports whether artifacts require a log entry at loggedTime.
func (s *State) artifactDue(loggedTime uint64) bool {
	_, _, hasExpiring := s.idx.ExpiringImages.Min()
	if hasExpiring && s.meta.LoggedTime+expiryClockStep < loggedTime {
		return true
	}
	return s.expiredArtifact(loggedTime) != nil && !s.isCollectionHeld()
}

// collectArtifacts deletes the records of expired artifacts. If there are more than one entry may delete, CollectDue stays true.
func (tx *tx) collectArtifacts() {
	if tx.isCollectionHeld() {
		return
	}

	for range tx.retention.PerEntry {
		artifact := tx.expiredArtifact(tx.meta.LoggedTime)
		if artifact == nil {
			return
		}

		message := text.ArtifactUnused.With(artifact.Digest)
		if isExpiring(artifact) {
			mark.Reach("images: the image of a deploy expires")
			message = text.ImageExpired.With(artifact.Container.References[0], text.Millis(tx.imageRetentionMs()))
		}
		tx.forgetArtifact(artifact)
		tx.addEvent(vocab.EventArtifactCollected, "", "", message)
	}
}
