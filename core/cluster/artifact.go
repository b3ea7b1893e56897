package cluster

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/mark"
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
	if refusal := s.checkArtifacts(record.SpecArtifacts(spec)); refusal != nil {
		return refusal
	}

	for i, disk := range spec.GetBoot().GetDisks() {
		imageMiB := s.sourceDiskMiB(disk)
		hasSize := disk.SizeMiB() != 0
		if hasSize && disk.SizeMiB() < imageMiB {
			field := fmt.Sprintf("spec.boot.disks[%d].size_bytes", i)
			return &logv1.Response{Error: text.Invalid(field, text.DiskBelowImage, disk.Name, disk.SizeMiB(), imageMiB)}
		}
	}
	return nil
}

// sourceDiskMiB returns the virtual size of a disk's source image, rounded up, or 0 without a source.
func (s *State) sourceDiskMiB(disk *blixardv1.Disk) uint64 {
	source := disk.GetSource()
	artifact := s.Artifact(source.GetDigest())
	sizeBytes := max(source.GetSizeBytes(), artifact.GetDiskBytes())
	return vmspec.Mebibytes(sizeBytes)
}

// addReferences adds sign (+1 or -1) to the reference count of each artifact.
func (tx *tx) addReferences(list []*blixardv1.ImageRef, sign int) {
	for _, ref := range list {
		old := tx.Artifact(ref.Digest)
		if old == nil {
			continue
		}
		artifact := clone(old)
		artifact.References = uint32(int(artifact.References) + sign)
		tx.putArtifact(artifact)
	}
}

// putArtifact stores an artifact, and notes since when it is unused.
func (tx *tx) putArtifact(artifact *logv1.ArtifactRecord) {
	switch {
	case artifact.References > 0:
		artifact.UnusedSince = 0
	case artifact.UnusedSince == 0:
		artifact.UnusedSince = max(tx.meta.LoggedTime, 1) // 0 would mean that it is in use
	}
	tx.putRecord(artifactKey(artifact.Digest), artifact)
}

// forgetArtifact removes the record of an artifact. Nodes then delete its file.
func (tx *tx) forgetArtifact(artifact *logv1.ArtifactRecord) {
	tx.deleteRecord(artifactKey(artifact.Digest))
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_IMAGE, Uid: artifact.Digest, Name: artifact.Name})
}

// announceArtifact records that a node has the file of an artifact, or with op.Gone that it no longer has it.
func (tx *tx) announceArtifact(op *logv1.AnnounceArtifactOp) *logv1.Response {
	if err := vmspec.ValidateDigest("digest", op.Digest); err != nil {
		return &logv1.Response{Error: err}
	}
	if tx.Node(op.NodeId) == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.NodeIDUnknown)
	}

	if op.Gone {
		return tx.removeArtifactNode(op)
	}
	return tx.addArtifactNode(op)
}

// addArtifactNode lists a node among those that have an artifact. The first node creates the record.
func (tx *tx) addArtifactNode(op *logv1.AnnounceArtifactOp) *logv1.Response {
	old := tx.Artifact(op.Digest)
	if old == nil {
		old = &logv1.ArtifactRecord{Digest: op.Digest, Size: op.Size, CreateTime: tx.wallTime(), DiskBytes: op.DiskBytes}
	}
	if old.Size != op.Size {
		return refuse(logv1.ErrorCode_ERROR_CODE_INVALID, text.ArtifactSizeDiffers)
	}

	at, isListed := slices.BinarySearch(old.Nodes, op.NodeId)
	if isListed && !awaitsCollection(old) {
		return artifactResponse(old)
	}

	artifact := clone(old)
	if !isListed {
		artifact.Nodes = slices.Insert(artifact.Nodes, at, op.NodeId)
	}

	// A client that uploads a file again is about to use it, so the time until its collection starts again.
	if awaitsCollection(old) {
		mark.ReachIf(old.UnusedSince != 0, "images: an unused image is uploaded again before its collection")
		artifact.UnusedSince = 0
	}
	tx.putArtifact(artifact)
	return artifactResponse(artifact)
}

// removeArtifactNode removes a node from those that have an artifact.
func (tx *tx) removeArtifactNode(op *logv1.AnnounceArtifactOp) *logv1.Response {
	old := tx.Artifact(op.Digest)
	if old == nil {
		return nil
	}
	at, isListed := slices.BinarySearch(old.Nodes, op.NodeId)
	if !isListed {
		return artifactResponse(old)
	}

	artifact := clone(old)
	artifact.Nodes = slices.Delete(artifact.Nodes, at, at+1)
	tx.putArtifact(artifact)
	return artifactResponse(artifact)
}

// tagArtifact sets the name of an artifact. An empty name removes it.
func (tx *tx) tagArtifact(op *logv1.TagImageOp) *logv1.Response {
	old := tx.Artifact(op.Digest)
	if old == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.DigestUnknown)
	}
	if op.Name != "" {
		if err := vmspec.ValidateImageName(op.Name); err != nil {
			return &logv1.Response{Error: err}
		}
	}

	// Names are unique, so the previous artifact loses this one. Image also finds an image by a
	// reference, and such an image keeps its own name.
	previous := tx.Image(op.Name)
	if previous != nil && previous.Name == op.Name {
		previous = clone(previous)
		previous.Name = ""
		tx.putArtifact(previous)
	}

	artifact := clone(old)
	artifact.Name = op.Name
	tx.putArtifact(artifact)
	return artifactResponse(artifact)
}

// CollectDue reports whether a session, a token or an unused artifact has expired at loggedTime, in nanoseconds.
func (s *State) CollectDue(loggedTime uint64) bool {
	return s.expiredSession(loggedTime) != nil || s.artifactDue(loggedTime) || s.tokenDue(loggedTime)
}

// collectGarbage deletes expired tokens, ends expired sessions, and deletes the records of expired
// artifacts. Nodes then delete their files.
func (tx *tx) collectGarbage() *logv1.Response {
	now := tx.meta.LoggedTime
	tx.deleteTokens(func(token *logv1.Token) bool { return token.Deadline < now })

	for {
		session := tx.expiredSession(now)
		if session == nil {
			break
		}
		tx.endSession(session)
	}

	tx.collectArtifacts()
	return nil
}
