package sim

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// A tag names one container image. Only a complete pull moves the tag, and only a user removes it. A
// VM gets the image that its tag names at its creation, and keeps that image and its kernel.
type judgeImages struct {
	images map[string]*logv1.ArtifactRecord // container images, by digest
}

const (
	oneImage   = "a tag names one image"
	keepsTag   = "a tag changes only on request"
	keepsImage = "a VM keeps its image and its kernel"
)

func (j *judgeImages) subscribe(w *env) {
	on(w, func(e EntryApplied) { j.onEntry(w, &w.newest, e.Changes) })
	onGap(w, j.loadState)
}

func (j *judgeImages) loadState(v *cluster.State) {
	j.images = map[string]*logv1.ArtifactRecord{}
	v.Artifacts(func(a *logv1.ArtifactRecord) bool {
		if a.Container != nil {
			j.images[a.Digest] = a
		}
		return true
	})
}

// resolveTag returns the digests of the images with a tag.
func (j *judgeImages) resolveTag(tag string) (digests []string) {
	for _, a := range sortedValues(j.images) {
		if slices.Contains(a.Container.References, tag) {
			digests = append(digests, a.Digest)
		}
	}
	return digests
}

func (j *judgeImages) onEntry(w *env, n *newest, changes []cluster.Change) {
	var touched []*logv1.ArtifactRecord // before and after the entry
	for i := range changes {
		if digest, ok := changes[i].Artifact(); ok {
			a, _ := changes[i].Record.(*logv1.ArtifactRecord)
			touched = append(touched, j.images[digest], a)
			if j.images[digest] = a; a.GetContainer() == nil {
				delete(j.images, digest)
			}
		}
	}
	for _, a := range touched {
		for _, tag := range a.GetContainer().GetReferences() {
			j.checkTag(w, n, tag, a.Digest)
		}
	}
	for _, c := range n.changed {
		if c.is.GetWrittenSpec().GetContainer() != nil {
			j.checkVM(w, n, c)
		}
	}
}

// checkTag checks a tag that an image has, or had before the entry.
func (j *judgeImages) checkTag(w *env, n *newest, tag, digest string) {
	w.checks["images"]++
	deletes := func(op *Operation) bool {
		name := op.command.GetDeleteImage().GetName()
		return name == tag || name == "sha256:"+digest
	}
	switch digests := j.resolveTag(tag); {
	case len(digests) > 1:
		w.failRun(oneImage, "index %d: %s names %.8s", n.index, tag, digests)
	case len(digests) == 0 && !slices.ContainsFunc(w.clients.history, deletes):
		w.failRun(keepsTag, "index %d: %s no longer names an image, and no user has deleted it", n.index, tag)
	}
}

func (j *judgeImages) checkVM(w *env, n *newest, c vmChange) {
	w.checks["images"]++
	was, is := c.was.GetSpec().GetImage(), c.is.Spec.GetImage()
	root := bootspec.RootOf(is).GetSource().GetDigest()
	if c.was.GetUid() != c.is.Uid {
		tag, _ := vmspec.ImageReference("", c.is.WrittenSpec.GetContainer().Reference)
		if digests := j.resolveTag(tag); !slices.Contains(digests, root) {
			w.failRun(oneImage, "index %d: %s is created with %.8s, and %s names %.8s", n.index, c.name, root, tag, digests)
		}
	} else if c.was.WrittenSpec.GetContainer() != nil && (root != bootspec.RootOf(was).Source.Digest || is.Kernel.Digest != was.Kernel.Digest) {
		w.failRun(keepsImage, "index %d: %s booted %v, and now boots %v", n.index, c.name, was, is)
	}
}
