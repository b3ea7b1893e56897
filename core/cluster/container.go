package cluster

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
)

// Users name a container image, such as nginx:1.29, and the registry may give that name to
// another image tomorrow. So the name is looked up only when a VM gets it, or on request: VM.spec has the
// files that it stood for then, and VM.written_spec has the name.

// placeholderName is a valid name for a VM or a volume. It is passed to a validation of which only the spec matters.
const placeholderName = "a"

// resolveContainer returns spec with its container reference replaced by the image's files and a
// kernel. An existing VM keeps its kernel. op is nil for a new VM.
func (s *State) resolveContainer(spec *blixardv1.VMSpec, op *logv1.UpdateVMOp) (*blixardv1.VMSpec, *logv1.Response) {
	old := s.VM(op.GetName()) // nil for a new VM
	wanted := spec.GetImage()
	if wanted == nil {
		// A container stays a container, because a plain spec could name another kernel.
		if record.WrittenSpec(old).GetImage() != nil {
			return nil, &logv1.Response{Error: text.Invalid("spec", text.KindChanged)}
		}
		return spec, nil
	}

	image := s.imageForContainer(wanted.Reference, old, op)
	if image.GetContainer() == nil {
		return nil, refuseField("spec.image.reference", text.ContainerMissing, wanted.Reference)
	}
	kernel := s.kernelForContainer(old)
	if kernel == nil {
		return nil, refuseField("spec.image", text.GuestKernelMissing)
	}

	imageFile := &blixardv1.ImageRef{Digest: image.Digest, SizeBytes: image.Size}
	resolved := vmspec.WithImage(spec, imageFile, image.Container, kernel)

	if old != nil {
		change := record.ImageChange{Old: old, History: s.History(old.Name), Meta: s.meta}
		change.Update(resolved, wanted) // sets the writable layers in resolved

		// An existing VM keeps its unnamed volumes. If the new image has no use for one, the user must detach it.
		paths := vmspec.VolumePaths(image.Container, wanted.Volumes...)
		unused := change.KeepVolumes(resolved, paths, op.DetachPaths, s.Volume)
		if unused != nil {
			return nil, refuseField("spec.image.volumes", text.UnnamedVolumeUnused, unused.Volume, unused.MountPoint)
		}
	}

	// The user's spec was validated before, but the values from the image were not.
	if len(resolved.GetBoot().Program.Argv) == 0 {
		return nil, refuseField("spec.image.args", text.ContainerHasNoCommand, wanted.Reference)
	}
	if err := vmspec.ValidateVM(placeholderName, resolved); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	return resolved, nil
}

// imageForContainer returns the image that a VM gets for the reference in its spec, or nil. old and op are nil for a new VM.
func (s *State) imageForContainer(reference string, old *logv1.VM, op *logv1.UpdateVMOp) *logv1.ArtifactRecord {
	// The reference may name another image by now. An update of something else, such as the memory, must
	// not switch the VM to that image, so the reference is looked up again only on request.
	previous := record.WrittenSpec(old).GetImage()
	hasSameReference := previous != nil && previous.Reference == reference
	if hasSameReference && !op.ResolveImage {
		return s.Artifact(record.ImageOf(old.Spec))
	}

	if image := s.Image(reference); image.GetContainer() != nil {
		return image
	}

	// A plain file with the name "nginx" hides the image with that short reference, but not its full reference.
	fullReference, _ := vmspec.ImageReference("", reference)
	return s.Image(fullReference)
}

// Image returns an image by its name, a reference such as nginx, or sha256:DIGEST, or nil. A name
// takes precedence over a reference.
func (s *State) Image(name string) *logv1.ArtifactRecord {
	if digest, ok := strings.CutPrefix(name, "sha256:"); ok {
		return s.Artifact(digest)
	}
	if digest, ok := s.idx.ImageByName.Get(name); ok {
		return s.Artifact(digest)
	}

	// An invalid or unknown reference gives an empty digest, which no artifact has.
	reference, _ := vmspec.ImageReference("", name)
	digest, _ := s.idx.ImageByReference.Get(reference)
	return s.Artifact(digest)
}

// reindexImage updates the indexes when an artifact changes from old to next. Either may be nil.
func reindexImage(idx *indexes, old, next *logv1.ArtifactRecord) {
	if isUnused(old) {
		idx.UnusedArtifacts.Delete(sortKey(old.UnusedSince) + old.Digest)
	}
	if isUnused(next) {
		idx.UnusedArtifacts.Set(sortKey(next.UnusedSince)+next.Digest, next.Digest)
	}

	idx.ImageByName.Delete(old.GetName())
	if next.GetName() != "" {
		idx.ImageByName.Set(next.Name, next.Digest)
	}

	for _, reference := range old.GetContainer().GetReferences() {
		idx.ImageByReference.Delete(reference)
	}
	for _, reference := range next.GetContainer().GetReferences() {
		idx.ImageByReference.Set(reference, next.Digest)
	}
}

// addContainer records that an artifact is a container image, with its configuration and its references.
func (tx *tx) addContainer(op *logv1.AddContainerOp) *logv1.Response {
	if op.Container == nil {
		return &logv1.Response{Error: text.Invalid("container", text.ContainerEmpty)}
	}
	if err := vmspec.ValidateContainer("container", op.Container); err != nil {
		return &logv1.Response{Error: err}
	}
	old := tx.Artifact(op.Digest)
	if old == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.DigestUnknown)
	}

	// A reference names one image, so its previous image loses it.
	for _, reference := range op.Container.References {
		previous := tx.Image(reference)
		if previous != nil && previous.Digest != op.Digest {
			tx.removeImageName(previous, reference)
		}
	}

	// The image keeps the references that it has already.
	references := slices.Concat(op.Container.References, old.GetContainer().GetReferences())
	slices.Sort(references)
	image := clone(old)
	image.Container = clone(op.Container)
	image.Container.References = slices.Compact(references)

	if !logv1.Equal(image, old) {
		tx.putArtifact(image)
	}
	return artifactResponse(image)
}

// removeImageName removes a name or reference from an image, and stores the image.
func (tx *tx) removeImageName(image *logv1.ArtifactRecord, name string) *logv1.ArtifactRecord {
	image = clone(image)
	if image.Name == name {
		image.Name = ""
	}
	if container := image.Container; container != nil {
		container.References = slices.DeleteFunc(container.References, func(reference string) bool { return reference == name })
	}

	tx.putArtifact(image)
	return image
}

// deleteImage removes one name of an image, or deletes the image if it is unused.
func (tx *tx) deleteImage(op *logv1.DeleteImageOp) *logv1.Response {
	image := tx.Image(op.Name)
	if image == nil {
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.ImageNotFound, op.Name)
	}

	// An image with several names loses only the given one, unless the request has its digest.
	names := slices.Clone(image.GetContainer().GetReferences())
	if image.Name != "" {
		names = append(names, image.Name)
	}
	isByDigest := strings.HasPrefix(op.Name, "sha256:")
	if len(names) > 1 && !isByDigest {
		name := op.Name
		if !slices.Contains(names, name) { // the request has a short reference, and the image has the full one
			name, _ = vmspec.ImageReference("", name)
		}
		return artifactResponse(tx.removeImageName(image, name))
	}

	if image.References > 0 {
		const maxNamedVMs = 5
		vms := index.First(tx.usage.OfArtifact(image.Digest), maxNamedVMs)
		if len(vms) > 0 {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImageInUse, op.Name, strings.Join(vms, ", "))
		}
		// The reference is from something else, such as a snapshot or a guest kernel.
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImageNeeded, op.Name)
	}

	tx.forgetArtifact(image)
	tx.addEvent(vocab.EventImageDeleted, "", "", text.ImageDeleted.With(op.Name))
	return artifactResponse(image)
}

// Usage returns the index of the VMs by what they use. The caller must not update it.
func (s *State) Usage() *index.Usage { return &s.usage }
