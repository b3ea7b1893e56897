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
	"github.com/blixard/blixard/vmm/bootspec"
)

// Users name a container image, such as nginx:1.29, and the registry may give that name to
// another image tomorrow. So the name is looked up only when a VM gets it, or on request: VM.spec has the
// files that it stood for then, and VM.written_spec has the name.

// resolveContainer returns spec with its container reference replaced by the image's files and a
// kernel. An existing VM keeps its kernel. op is nil for a new VM.
func (s *State) resolveContainer(spec *blixardv1.VMSpec, op *logv1.UpdateVMOp) (*blixardv1.VMSpec, *logv1.Response) {
	wanted := spec.GetImage()
	old := s.VM(op.GetName())
	previous := record.WrittenSpec(old).GetImage()
	if wanted == nil && previous != nil { // a plain spec could name another kernel
		return nil, &logv1.Response{Error: text.Invalid("spec", text.KindChanged)}
	}
	if wanted == nil {
		return spec, nil
	}

	image := s.Image(wanted.Reference)
	if image.GetContainer() == nil { // a file may have the same name
		reference, _ := vmspec.ImageReference("", wanted.Reference)
		image = s.Image(reference)
	}
	keepsImage := previous != nil && previous.Reference == wanted.Reference && !op.ResolveImage
	if keepsImage {
		image = s.Artifact(record.ImageOf(old.Spec))
	}
	if image.GetContainer() == nil {
		return nil, refuseField("spec.image.reference", text.ContainerMissing, wanted.Reference)
	}

	kernels := s.Kernels()
	if boot := old.GetSpec().GetBoot(); boot.GetProgram() != nil { // a restored backup has a plain spec
		kernels = []*logv1.GuestKernel{bootspec.KernelOf(boot)}
	}
	if len(kernels) == 0 {
		return nil, refuseField("spec.image", text.GuestKernelMissing)
	}

	next := vmspec.WithImage(spec, &blixardv1.ImageRef{Digest: image.Digest, SizeBytes: image.Size}, image.Container, kernels[0])
	if old != nil {
		change := record.ImageChange{Old: old, History: s.History(old.Name), Meta: s.meta}
		change.Update(next)
		paths := vmspec.VolumePaths(image.Container, wanted.Volumes...)
		if unused := change.KeepVolumes(next, paths, op.DetachPaths, s.Volume); unused != nil {
			return nil, refuseField("spec.image.volumes", text.UnnamedVolumeUnused, unused.Volume, unused.MountPoint)
		}
	}

	if len(next.GetBoot().Program.Argv) == 0 {
		return nil, refuseField("spec.image.args", text.ContainerHasNoCommand, wanted.Reference)
	}
	if err := vmspec.ValidateVM("a", next); err != nil { // the values from the image are not validated yet
		return nil, &logv1.Response{Error: err}
	}
	return next, nil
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

	reference, _ := vmspec.ImageReference("", name)
	digest, _ := s.idx.ImageByReference.Get(reference)
	return s.Artifact(digest)
}

// reindexImage updates the indexes when an artifact changes from o to n.
func reindexImage(idx *indexes, o, n *logv1.ArtifactRecord) {
	if isUnused(o) {
		idx.UnusedArtifacts.Delete(sortKey(o.UnusedSince) + o.Digest)
	}
	if isUnused(n) {
		idx.UnusedArtifacts.Set(sortKey(n.UnusedSince)+n.Digest, n.Digest)
	}

	idx.ImageByName.Delete(o.GetName())
	if n.GetName() != "" {
		idx.ImageByName.Set(n.Name, n.Digest)
	}

	for _, reference := range o.GetContainer().GetReferences() {
		idx.ImageByReference.Delete(reference)
	}
	for _, reference := range n.GetContainer().GetReferences() {
		idx.ImageByReference.Set(reference, n.Digest)
	}
}

// Kernels returns the kernels for VMs with container images. New VMs get the first one.
func (s *State) Kernels() []*logv1.GuestKernel {
	return getRecord[*logv1.GuestKernels](s, kernelsKey).GetKernels()
}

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
		if was := tx.Image(reference); was != nil && was.Digest != op.Digest {
			tx.removeImageName(was, reference)
		}
	}

	r := clone(old)
	r.Container = clone(op.Container)
	r.Container.References = slices.Concat(r.Container.References, old.GetContainer().GetReferences())
	slices.Sort(r.Container.References)
	r.Container.References = slices.Compact(r.Container.References)
	if !logv1.Equal(r, old) {
		tx.putArtifact(r)
	}
	return artifactResponse(r)
}

// removeImageName removes a name or reference from an image, and stores the image.
func (tx *tx) removeImageName(image *logv1.ArtifactRecord, name string) *logv1.ArtifactRecord {
	r := clone(image)
	if r.Name == name {
		r.Name = ""
	}
	if r.Container != nil {
		r.Container.References = slices.DeleteFunc(r.Container.References, func(n string) bool { return n == name })
	}
	tx.putArtifact(r)
	return r
}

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
	if len(names) > 1 && !strings.HasPrefix(op.Name, "sha256:") {
		name := op.Name
		if !slices.Contains(names, name) {
			name, _ = vmspec.ImageReference("", name)
		}
		return artifactResponse(tx.removeImageName(image, name))
	}

	if image.References > 0 {
		if users := index.First(tx.usage.OfArtifact(image.Digest), 5); len(users) > 0 {
			return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImageInUse, op.Name, strings.Join(users, ", "))
		}
		return refuse(logv1.ErrorCode_ERROR_CODE_FAILED_PRECONDITION, text.ImageNeeded, op.Name)
	}

	tx.forgetArtifact(image)
	tx.addEvent(vocab.EventImageDeleted, "", "", text.ImageDeleted.With(op.Name))
	return artifactResponse(image)
}

// forgetArtifact removes the record of an artifact. Nodes then delete its file.
func (tx *tx) forgetArtifact(a *logv1.ArtifactRecord) {
	tx.deleteRecord(artifactKey(a.Digest))
	tx.addTombstone(&logv1.Removed{Kind: logv1.Kind_KIND_IMAGE, Uid: a.Digest, Name: a.Name})
}

// Usage returns the index of the VMs by what they use. The caller must not update it.
func (s *State) Usage() *index.Usage { return &s.usage }

// setKernel stores or pins a kernel. The pinned kernel is the first one, and the others follow from
// the newest to the oldest.
func (tx *tx) setKernel(op *logv1.SetKernelOp) *logv1.Response {
	k := op.Kernel
	old := tx.Kernels()
	next := clone(&logv1.GuestKernels{Kernels: old}).Kernels
	same := slices.IndexFunc(old, func(o *logv1.GuestKernel) bool { return o.Version == k.GetVersion() })
	hasFiles := k.GetKernel() != nil || k.GetInitrd() != nil

	switch {
	case hasFiles:
		if err := vmspec.ValidateKernel(k); err != nil {
			return &logv1.Response{Error: err}
		}
		if resp := tx.checkArtifacts(bootspec.KernelFiles(k)); resp != nil {
			return resp
		}
		k = clone(k)
		k.CreateTime = tx.wallTime()
		k.Pinned = same >= 0 && old[same].Pinned
		next = slices.DeleteFunc(next, func(o *logv1.GuestKernel) bool { return o.Version == k.Version })
		next = append(next, k)
	case len(old) == 0:
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.GuestKernelMissing)
	case same < 0 && k.GetVersion() != "":
		return refuse(logv1.ErrorCode_ERROR_CODE_NOT_FOUND, text.GuestKernelNotFound, k.Version)
	default: // an op without a version removes the pin
		for i, o := range next {
			o.Pinned = i == same
		}
	}

	slices.SortFunc(next, func(a, b *logv1.GuestKernel) int {
		switch {
		case a.Pinned:
			return -1
		case b.Pinned:
			return 1
		}
		return bootspec.CompareVersions(b.Version, a.Version)
	})
	next = next[:min(len(next), tx.retention.Kernels)]

	for _, o := range next {
		tx.addReferences(bootspec.KernelFiles(o), +1)
	}
	tx.putRecord(kernelsKey, &logv1.GuestKernels{Kernels: next})
	for _, o := range old {
		tx.addReferences(bootspec.KernelFiles(o), -1)
	}

	if len(old) == 0 || old[0].Version != next[0].Version {
		tx.addEvent(vocab.EventKernelSet, "", "", text.KernelSet.With(next[0].Version))
	}
	return &logv1.Response{Result: &logv1.Response_Kernel{Kernel: next[0]}}
}

func (s *State) diskOvercommit() uint32 {
	return max(s.meta.GetSettings().GetDiskOvercommitMilli(), 1000)
}
