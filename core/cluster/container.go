package cluster

import (
	"cmp"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/access"
	"github.com/blixard/blixard/core/index"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/proto/vocab"
	"github.com/blixard/blixard/vmm/bootspec"
)

// Users name a container image, such as nginx:1.29, and the registry may give that name to
// another image tomorrow. So the name is looked up only when a VM gets it, or on request: VM.spec has the
// files that it stood for then, and VM.written_spec has the name.

// placeholderName is a valid name for a VM or a volume. It is passed to a validation of which only the spec matters.
const placeholderName = "a"

// resolveImages returns spec with the files of its container images and a kernel in place of their names. An existing VM
// keeps its kernel until a user starts it. op is nil for a new VM. The missing volumes of the images are added to unnamed, unless that is nil.
func (s *State) resolveImages(spec *blixardv1.VMSpec, op *logv1.UpdateVMOp, unnamed *unnamedVolumes) (*blixardv1.VMSpec, *logv1.Response) {
	var old *logv1.VM
	if op != nil {
		old = s.VM(op.Name)
	}

	// A container stays a container, because a plain spec could name another kernel.
	becomesPlain := vmspec.NamesImages(record.WrittenSpec(old)) && !vmspec.NamesImages(spec)
	formsOrSplitsPod := old != nil && bootspec.IsPod(old.Spec) != bootspec.IsPod(spec)
	if becomesPlain || formsOrSplitsPod {
		return nil, &logv1.Response{Error: text.Invalid("spec", text.KindChanged)}
	}
	if resp := s.checkKernelVersion(spec, old); resp != nil {
		return nil, resp
	}
	if !vmspec.NamesImages(spec) {
		return spec, nil
	}

	resolved, err := vmspec.Resolve(spec, func(container bootspec.Container) (*blixardv1.VMSpec, *logv1.Error) {
		return s.resolveContainer(container, old, op, unnamed)
	})
	if err != nil {
		return nil, &logv1.Response{Error: err}
	}

	if old != nil {
		vmspec.KeepLayerSize(resolved, old.Spec)
		if unused := s.imageChange(old).AbandonedVolume(resolved, op.DetachPaths); unused != nil {
			return nil, refuseField("spec.pod.containers", text.ContainerVolumeUnused, unused.Volume, unused.MountPoint)
		}
	}

	// The user's spec was validated before, but the values from the images were not.
	if err := vmspec.ValidateVM(placeholderName, resolved); err != nil {
		return nil, &logv1.Response{Error: err}
	}
	if bootspec.IsPod(resolved) { // a restore checks the stored spec, which also has the defaults
		if err := vmspec.CheckPodSize(s.withDefaults(resolved)); err != nil {
			return nil, &logv1.Response{Error: err}
		}
	}
	return resolved, nil
}

func (s *State) imageChange(old *logv1.VM) record.ImageChange {
	return record.ImageChange{Old: old, History: s.History(old.Name), Meta: s.meta}
}

// resolveContainer is resolveImages for one container of the VM old.
func (s *State) resolveContainer(container bootspec.Container, old *logv1.VM, op *logv1.UpdateVMOp, unnamed *unnamedVolumes) (*blixardv1.VMSpec, *logv1.Error) {
	wanted := container.Spec.GetImage()
	image := s.imageForContainer(wanted.Reference, record.Container(old, container.Name), op)
	if image.GetContainer() == nil {
		return nil, text.FailedPrecondition("spec.image.reference", text.ContainerMissing, wanted.Reference)
	}
	kernel := s.kernelForContainer(container.Spec, old)
	if kernel == nil {
		return nil, text.FailedPrecondition("spec.image", text.GuestKernelMissing)
	}

	imageFile := &blixardv1.ImageRef{Digest: image.Digest, SizeBytes: image.Size}
	resolved := vmspec.WithImage(container.Spec, imageFile, image.Container, kernel)
	paths := vmspec.VolumePaths(image.Container, wanted.Volumes...)

	domains, err := vmspec.ResolveDomains(container.Spec, image.Container.ExposedPorts)
	if err != nil {
		return nil, err
	}
	resolved.Domains = domains

	if old != nil {
		change := s.imageChange(old).Of(container.Name)
		change.Update(resolved, wanted) // sets the writable layers in resolved

		// An existing VM keeps its unnamed volumes. If the new image has no use for one, the user must detach it.
		unused := change.KeepVolumes(resolved, paths, record.DetachedPaths(op.DetachPaths, container.Name), s.Volume)
		if unused != nil && container.PodEntry != nil {
			return nil, text.FailedPrecondition("spec.image.volumes", text.ContainerVolumeUnused, unused.Volume, unused.MountPoint)
		}
		if unused != nil {
			return nil, text.FailedPrecondition("spec.image.volumes", text.UnnamedVolumeUnused, unused.Volume, unused.MountPoint)
		}
	}

	if len(resolved.GetBoot().Program.Argv) == 0 {
		return nil, text.FailedPrecondition("spec.image.args", text.ContainerHasNoCommand, wanted.Reference)
	}
	if unnamed == nil {
		return resolved, nil
	}
	return resolved, unnamed.addMissing(resolved, paths)
}

// imageForContainer returns the image that a container gets for the reference in its spec, or nil. old is nil for a new container.
func (s *State) imageForContainer(reference string, old *logv1.VM, op *logv1.UpdateVMOp) *logv1.ArtifactRecord {
	if keepsImage(reference, old, op) {
		return s.Artifact(record.ImageOf(old.Spec))
	}

	// The full reference comes first, because any editor can upload a file with the name "nginx".
	fullReference, _ := vmspec.ImageReference("", reference)
	return cmp.Or(s.Image(fullReference), s.Image(reference))
}

// keepsImage reports whether a container keeps its present image, although its reference may name another one by now. An update
// of something else, such as the memory, must not switch the VM to that image, so the reference is looked up again only on request.
func keepsImage(reference string, old *logv1.VM, op *logv1.UpdateVMOp) bool {
	previous := record.WrittenSpec(old).GetImage()
	return previous != nil && previous.Reference == reference && !op.GetResolveImage()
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

	if isExpiring(old) {
		idx.ExpiringImages.Delete(sortKey(old.UnusedSince) + old.Digest)
	}
	if isExpiring(next) {
		idx.ExpiringImages.Set(sortKey(next.UnusedSince)+next.Digest, next.Digest)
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
	if old.Container == nil || !tx.onlyAddsNames(op.Container) {
		image.Container = clone(op.Container)
	}
	image.Container.References = slices.Compact(references)
	image.Container.UnverifiedReferences = markedAfter(old.Container, op.Container, (*logv1.ContainerConfig).GetUnverifiedReferences)
	image.Container.DeployedReferences = markedAfter(old.Container, op.Container, (*logv1.ContainerConfig).GetDeployedReferences)

	// A deploy that names an image is about to use it, so its period starts again.
	if isExpiring(image) {
		image.UnusedSince = 0
	}

	if !logv1.Equal(image, old) {
		tx.putArtifact(image)
	}
	return artifactResponse(image)
}

// onlyAddsNames reports whether an existing image keeps its configuration. An editor's upload can have any, and a tag has
// the one that its handler has read. Neither may replace that of a pull, whose references would stay verified.
func (tx *tx) onlyAddsNames(config *logv1.ContainerConfig) bool {
	if len(config.References) > 0 {
		return len(config.UnverifiedReferences) > 0
	}
	return tx.isRestricted(tx.cmd.GetCredential())
}

// markedAfter returns the unverified or the deployed references of an image that gets those of added. old may be nil.
func markedAfter(old, added *logv1.ContainerConfig, markedIn func(*logv1.ContainerConfig) []string) []string {
	marked := slices.Clone(markedIn(old))
	for _, reference := range added.References {
		switch {
		case !slices.Contains(markedIn(added), reference):
			marked = slices.DeleteFunc(marked, func(other string) bool { return other == reference })
		case !slices.Contains(old.GetReferences(), reference): // an editor or a deploy that repeats a name has chosen nothing
			marked = append(marked, reference)
		}
	}
	slices.Sort(marked)
	return slices.Compact(marked)
}

// checkImageNames refuses a written spec with which a VM that is closed to editors would get an image of their choice.
// Names are reserved only while such a VM uses them, so an editor may have come first. old is nil for a new VM.
func (tx *tx) checkImageNames(name string, spec *blixardv1.VMSpec, old *logv1.VM) *logv1.Response {
	isClosed := tx.cmd.GetProject() != "" || old.GetProject() != "" || access.IsPrivileged(tx.State, name, spec)
	if !isClosed || tx.isRestricted(tx.cmd.GetCredential()) { // an editor is refused the privilege itself
		return nil
	}

	for _, container := range bootspec.Containers(spec) {
		written := container.Spec.GetImage().GetReference()
		if written == "" || keepsImage(written, record.Container(old, container.Name), tx.cmd.GetUpdateVm()) {
			continue
		}
		reference, _ := vmspec.ImageReference("", written)
		image := tx.Image(reference)
		isNameOfFile := image == nil && tx.Image(written).GetContainer() != nil // the state doesn't record who has given that
		if isNameOfFile || slices.Contains(image.GetContainer().GetUnverifiedReferences(), reference) {
			return refuseField(vmspec.ContainerField(spec, container.Name, "spec.image.reference"), text.ImageUnverified, written)
		}
	}
	return nil
}

// removeImageName removes a name or reference from an image, and stores the image.
func (tx *tx) removeImageName(image *logv1.ArtifactRecord, name string) *logv1.ArtifactRecord {
	image = clone(image)
	if image.Name == name {
		image.Name = ""
	}
	if container := image.Container; container != nil {
		isName := func(reference string) bool { return reference == name }
		container.References = slices.DeleteFunc(container.References, isName)
		container.UnverifiedReferences = slices.DeleteFunc(container.UnverifiedReferences, isName)
		container.DeployedReferences = slices.DeleteFunc(container.DeployedReferences, isName)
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
