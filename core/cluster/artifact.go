package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// checkArtifacts returns a refusal if the cluster lacks one of the artifacts.
func (s *State) checkArtifacts(list []*blixardv1.ImageRef) *logv1.Response {
	for _, a := range list {
		if s.Artifact(a.Digest) == nil {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ArtifactMissing, a.Digest)
		}
	}
	return nil
}

// checkImages refuses a spec that needs an artifact that the cluster doesn't have, or has
// a disk that is smaller than its image.
func (s *State) checkImages(spec *blixardv1.VMSpec) *logv1.Response {
	if resp := s.checkArtifacts(record.SpecArtifacts(spec)); resp != nil {
		return resp
	}
	for i, d := range spec.GetBoot().GetDisks() {
		if least := s.sourceDiskMiB(d); d.SizeMiB() != 0 && d.SizeMiB() < least {
			return &logv1.Response{Error: text.Invalid(fmt.Sprintf("spec.boot.disks[%d].size_bytes", i), text.DiskBelowImage, d.Name, d.SizeMiB(), least)}
		}
	}
	return nil
}

// sourceDiskMiB returns the virtual size of a disk's source image, or 0 without a source.
func (s *State) sourceDiskMiB(d *blixardv1.Disk) uint64 {
	sizeBytes := max(d.GetSource().GetSizeBytes(), s.Artifact(d.GetSource().GetDigest()).GetDiskBytes())
	return (sizeBytes + 1<<20 - 1) >> 20
}

// addReferences adds sign (+1 or -1) to the reference count of each artifact.
func (tx *tx) addReferences(list []*blixardv1.ImageRef, sign int) {
	for _, a := range list {
		old := tx.Artifact(a.Digest)
		if old == nil {
			continue
		}
		r := clone(old)
		r.References = uint32(int(r.References) + sign)
		tx.putArtifact(r)
	}
}

func (tx *tx) putArtifact(r *logv1.ArtifactRecord) {
	switch {
	case r.References > 0:
		r.UnusedSince = 0
	case r.UnusedSince == 0:
		r.UnusedSince = max(tx.meta.LoggedTime, 1)
	}
	tx.putRecord(artifactKey(r.Digest), r)
}

// announceArtifact records that a node has the file of an artifact, or with op.Gone that it no longer has it.
func (tx *tx) announceArtifact(op *logv1.AnnounceOp) *logv1.Response {
	if err := vmspec.ValidateDigest("digest", op.Digest); err != nil {
		return &logv1.Response{Error: err}
	}
	if tx.Node(op.NodeId) == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NodeIDUnknown)
	}

	old := tx.Artifact(op.Digest)
	if old == nil {
		if op.Gone {
			return nil
		}
		old = &logv1.ArtifactRecord{Digest: op.Digest, Size: op.Size, CreateTime: tx.wallTime(), DiskBytes: op.DiskBytes}
	}
	if old.Size != op.Size && !op.Gone {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.ArtifactSizeDiffers)
	}

	r := clone(old)
	at, isListed := slices.BinarySearch(r.Nodes, op.NodeId)
	restartsGrace := !op.Gone && isUnused(old) // a client that uploads a file again is about to use it
	if restartsGrace {
		r.UnusedSince = 0
	}
	switch {
	case isListed && restartsGrace: // only UnusedSince changes
	case isListed && !op.Gone, !isListed && op.Gone:
		return artifactResponse(old)
	case op.Gone:
		r.Nodes = slices.Delete(r.Nodes, at, at+1)
	default:
		r.Nodes = slices.Insert(r.Nodes, at, op.NodeId)
	}
	tx.putArtifact(r)
	return artifactResponse(r)
}

func (tx *tx) tagArtifact(op *logv1.TagOp) *logv1.Response {
	old := tx.Artifact(op.Digest)
	if old == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.DigestUnknown)
	}
	if op.Name != "" {
		if err := vmspec.ValidateImageName(op.Name); err != nil {
			return &logv1.Response{Error: err}
		}
	}

	// Names are unique, so remove this one from its previous artifact.
	if holder := tx.Image(op.Name); holder != nil && holder.Name == op.Name {
		h := clone(holder)
		h.Name = ""
		tx.putArtifact(h)
	}

	r := clone(old)
	r.Name = op.Name
	tx.putArtifact(r)
	return artifactResponse(r)
}

// CollectDue reports whether a session, a token or an unused artifact has expired at loggedTime, in nanoseconds.
func (s *State) CollectDue(loggedTime uint64) bool {
	return s.expiredSession(loggedTime) != nil || s.artifactDue(loggedTime) || s.tokenDue(loggedTime)
}

func (s *State) artifactDue(loggedTime uint64) bool {
	_, digest, ok := s.idx.UnusedArtifacts.Min()
	if !ok {
		return false
	}
	return s.Artifact(digest).UnusedSince+s.retention.ArtifactAge < loggedTime
}

// collectGarbage ends expired sessions, and deletes the records of artifacts that were unused for
// Limits.ArtifactAge. Nodes then delete their files.
func (tx *tx) collectGarbage() *logv1.Response {
	tx.deleteTokens(func(t *logv1.Token) bool { return t.Deadline < tx.meta.LoggedTime })
	for p := tx.expiredSession(tx.meta.LoggedTime); p != nil; p = tx.expiredSession(tx.meta.LoggedTime) {
		tx.endSession(p)
	}

	for range tx.retention.PerEntry {
		if !tx.artifactDue(tx.meta.LoggedTime) {
			return nil
		}
		_, digest, _ := tx.idx.UnusedArtifacts.Min()
		tx.forgetArtifact(tx.Artifact(digest))
		tx.addEvent(vocab.EventArtifactCollected, "", "", text.ArtifactUnused.With(digest))
	}
	return nil
}
