package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// The promises of docs/spec/images.md#old-images.
const (
	UserTagIsKept   = "an image that a user has named does not expire"
	SessionHoldsAll = "nothing is collected during a deploy, a backup or a restore"
)

// IsOfDeploys reports whether an image has tags, and deploys have given it all of them.
func IsOfDeploys(a *logv1.ArtifactRecord) bool {
	tags := a.GetContainer().GetReferences()
	return a.GetName() == "" && len(tags) > 0 && !slices.ContainsFunc(tags, func(tag string) bool { return isTagOfUser(a, tag) })
}

func isTagOfUser(a *logv1.ArtifactRecord, tag string) bool {
	return slices.Contains(a.GetContainer().GetReferences(), tag) && !slices.Contains(a.Container.DeployedReferences, tag)
}

// checkExpiry checks whose tags the images have after an entry, and that a collection has waited for all sessions.
func checkExpiry(w *env, entry []cluster.Change) {
	cmd := w.access.acceptedCommand(entry)
	for i := range entry {
		digest, isArtifact := entry[i].Artifact()
		if !isArtifact {
			continue
		}

		old := newest.Named[*logv1.ArtifactRecord](w.before, digest)
		now, _ := entry[i].Record.(*logv1.ArtifactRecord)
		if now != nil {
			checkTagOwners(w, cmd.GetAddContainer(), old, now)
		} else if cmd.GetDeleteImage() == nil {
			checkNoSession(w, digest)
		}
	}
}

// checkTagOwners checks that a tag is a user's exactly if a user has ever given it to this image. op and old may be nil.
func checkTagOwners(w *env, op *logv1.AddContainerOp, old, now *logv1.ArtifactRecord) {
	given := &logv1.ArtifactRecord{}
	if op.GetDigest() == now.Digest {
		given.Container = op.Container
	}

	for _, tag := range now.GetContainer().GetReferences() {
		want := isTagOfUser(old, tag) || isTagOfUser(given, tag)
		if isTagOfUser(now, tag) != want {
			w.FailRun(UserTagIsKept, "index %d: %s is the tag of a user: %t, but the image is {%v}", w.Newest.Index, tag, want, now)
		}
	}
}

func checkNoSession(w *env, digest string) {
	isOpen := func(session *logv1.Session) bool {
		return !session.Ended && session.Deadline >= w.Newest.Meta.LoggedTime
	}
	if newest.Any(w.before, isOpen) {
		w.FailRun(SessionHoldsAll, "index %d: %.8s is collected during a session", w.Newest.Index, digest)
	}
}
