package refusals

import (
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/text"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// imageOp has the refusals for the operations on images, kernels and other uploaded files.
func (p *prediction) imageOp(op proto.Message) {
	switch op := op.(type) {
	case *logv1.AnnounceArtifactOp:
		known := p.file(op.Digest)
		p.must(text.NodeIDUnknown, p.Node(op.NodeId) == nil)
		p.must(text.ArtifactSizeDiffers, known != nil && known.Size != op.Size && !op.Gone)
	case *logv1.SetPinsOp:
		for _, file := range record.InputArtifacts(nil, op.Pins) {
			p.must(text.ArtifactMissing, p.lacksFile(file))
		}
	case *logv1.TagImageOp:
		p.must(text.FileNameNeedsAdmin, p.isRestricted() && op.Name != "" && !strings.HasPrefix(op.Name, "editor-"))
		p.must(text.DigestUnknown, p.file(op.Digest) == nil)
	case *logv1.AddContainerOp:
		p.must(text.DigestUnknown, p.file(op.Digest) == nil)
	case *logv1.DeleteImageOp:
		p.deleteImage(op)
	case *logv1.SetKernelOp:
		p.setKernel(op.Kernel)
	}
}

func (p *prediction) deleteImage(op *logv1.DeleteImageOp) {
	image := newest.Find(p.Records, func(a *logv1.ArtifactRecord) bool { return hasName(a, op.Name) })
	p.must(text.ImageNotFound, image == nil)

	// An image that is in use may lose one of several names.
	names := len(image.GetContainer().GetReferences())
	if image.GetName() != "" {
		names++
	}
	deletesFile := names < 2 || op.Name == "sha256:"+image.GetDigest()
	isKept := deletesFile && image.GetReferences() > 0
	p.must(text.ImageInUse, isKept)
}

// setKernel has the refusals for a new guest kernel, or for the choice of an existing one.
func (p *prediction) setKernel(kernel *logv1.GuestKernel) {
	if kernel.GetKernel() != nil || kernel.GetInitrd() != nil {
		p.must(text.ArtifactMissing, slices.ContainsFunc(bootspec.KernelFiles(kernel), p.lacksFile))
		return
	}

	isChosen := func(existing *logv1.GuestKernel) bool { return !differs(kernel.GetVersion(), existing.Version) }
	p.must(text.GuestKernelMissing, len(p.kernels()) == 0)
	p.must(text.GuestKernelNotFound, !slices.ContainsFunc(p.kernels(), isChosen))
}

// pinnedKernel has the refusal for a new kernel_version that neither the cluster nor the VM has.
func (p *prediction) pinnedKernel(version string, old *logv1.VM) {
	if version == "" || version == old.GetSpec().GetKernelVersion() {
		return
	}

	isStored := func(kernel *logv1.GuestKernel) bool { return kernel.Version == version }
	isOfVM := func(entry *logv1.OutdatedKernel) bool {
		return entry.Version == version && entry.Id == bootspec.KernelIDOf(old.GetSpec())
	}
	outdated := newest.Named[*logv1.GuestKernels](p.Records, "").GetOutdated()
	p.must(text.GuestKernelNotFound, !slices.ContainsFunc(p.kernels(), isStored) && !slices.ContainsFunc(outdated, isOfVM))
}

func (p *prediction) file(digest string) *logv1.ArtifactRecord {
	return newest.Named[*logv1.ArtifactRecord](p.Records, digest)
}

func (p *prediction) lacksFile(ref *blixardv1.ImageRef) bool { return p.file(ref.GetDigest()) == nil }

func (p *prediction) kernels() []*logv1.GuestKernel {
	return newest.Named[*logv1.GuestKernels](p.Records, "").GetKernels()
}

// hasName reports whether a name is the digest of an artifact, its own name, or one of its tags.
func hasName(a *logv1.ArtifactRecord, name string) bool {
	isDigest := name == "sha256:"+a.Digest
	isOwnName := name != "" && name == a.Name
	tag, _ := vmspec.ImageReference("", name)
	return isDigest || isOwnName || slices.Contains(a.Container.GetReferences(), tag)
}
