package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// imagesChecker checks that a tag names one container image. Only a complete pull moves the tag, and only a
// user or the expiry of a deploy's image removes it.
//
// A VM gets the image that its tag names at its creation. updatesChecker checks the images of later generations.
type imagesChecker struct {
	images map[string]*logv1.ArtifactRecord // container images, by digest
}

const (
	oneImage = "a tag names one image"
	keepsTag = "a tag changes only on request"
)

func (ck *imagesChecker) subscribe(w *env) {
	on(w, func(e world.EntryApplied) { ck.onEntry(w, &w.Newest, e.Changes) })
	on(w, func(e world.EntryApplied) { checkExpiry(w, e.Changes) })
	w.onGap(ck.loadState)
}

func (ck *imagesChecker) loadState(state *cluster.State) {
	ck.images = map[string]*logv1.ArtifactRecord{}
	state.Artifacts(func(a *logv1.ArtifactRecord) bool {
		if a.Container != nil {
			ck.images[a.Digest] = a
		}
		return true
	})
}

// resolveTag returns the digests of the images with a tag.
func (ck *imagesChecker) resolveTag(tag string) (digests []string) {
	for _, a := range world.SortedValues(ck.images) {
		if slices.Contains(a.Container.References, tag) {
			digests = append(digests, a.Digest)
		}
	}
	return digests
}

func (ck *imagesChecker) onEntry(w *env, latest *newest.State, changes []cluster.Change) {
	var touched []*logv1.ArtifactRecord // before and after the entry
	isGone := map[string]bool{}
	for i := range changes {
		if digest, ok := changes[i].Artifact(); ok {
			artifact, _ := changes[i].Record.(*logv1.ArtifactRecord)
			touched = append(touched, ck.images[digest], artifact)
			ck.images[digest] = artifact
			isGone[digest] = artifact == nil
			if artifact.GetContainer() == nil {
				delete(ck.images, digest)
			}
		}
	}

	for _, artifact := range touched {
		// artifactsChecker checks that such an image was unused for long enough.
		hasExpired := IsOfDeploys(artifact) && isGone[artifact.Digest] && w.access.acceptedCommand(changes).GetDeleteImage() == nil
		if hasExpired {
			continue
		}
		for _, tag := range artifact.GetContainer().GetReferences() {
			ck.checkTag(w, latest, tag, artifact.Digest)
		}
	}

	for _, change := range latest.ChangedVMs {
		// A VM that is created from a backup has the image of that backup, as updatesChecker checks.
		isFromBackup := change.Old == nil && restoreOf(w.access.acceptedCommand(changes), change.Name) != nil
		if !vmspec.NamesImages(change.New.GetWrittenSpec()) || isFromBackup {
			continue
		}
		for _, container := range record.Containers(change.New) {
			old := record.Container(change.Old, record.ContainerName(container))
			isAdded := old == nil && change.Old != nil // updatesChecker checks its image
			if !isAdded {
				ck.checkVM(w, latest, newest.VMChange{Name: container.Name, Old: old, New: container})
			}
		}
	}
}

// checkTag checks a tag that an image has, or had before the entry.
func (ck *imagesChecker) checkTag(w *env, latest *newest.State, tag, digest string) {
	w.checks["images"]++
	deletes := func(op *client.Operation) bool {
		name := op.Command.GetDeleteImage().GetName()
		return name == tag || name == "sha256:"+digest
	}

	digests := ck.resolveTag(tag)
	switch {
	case len(digests) > 1:
		w.FailRun(oneImage, "index %d: %s names %.8s", latest.Index, tag, digests)
	case len(digests) == 0 && !slices.ContainsFunc(w.clients.History, deletes):
		w.FailRun(keepsTag, "index %d: %s no longer names an image, and no user has deleted it", latest.Index, tag)
	}
}

// checkVM checks the image of a changed VM that runs a container image.
func (ck *imagesChecker) checkVM(w *env, latest *newest.State, change newest.VMChange) {
	w.checks["images"]++
	boot := change.New.Spec.GetBoot()
	root := bootspec.RootOf(boot).GetSource().GetDigest()

	if change.Old.GetUid() != change.New.Uid {
		tag, _ := vmspec.ImageReference("", change.New.WrittenSpec.GetImage().Reference)
		if digests := ck.resolveTag(tag); !slices.Contains(digests, root) {
			w.FailRun(oneImage, "index %d: %s is created with %.8s, and %s names %.8s", latest.Index, change.Name, root, tag, digests)
		}
		return
	}
	if change.Old.WrittenSpec.GetImage() == nil {
		return
	}

	oldBoot := change.Old.Spec.GetBoot()
	isSameGeneration := change.Old.SpecGeneration == change.New.SpecGeneration
	changesImageSilently := root != bootspec.RootOf(oldBoot).Source.Digest && isSameGeneration
	if changesImageSilently {
		w.FailRun(KeepsImage, "index %d: %s booted %v, and now boots %v", latest.Index, change.Name, oldBoot, boot)
	}
}
