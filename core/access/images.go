package access

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// imageUsers are the VMs whose images a caller must not change.
type imageUsers struct {
	Records
	includes func(*logv1.VM) bool
}

// changesImageOf reports whether a command changes an image of a matching VM, or takes a name of that image.
// If so, that VM was the last argument of matches, and affected is the taken name, or else the image of the command.
func changesImageOf(s Records, cmd *logv1.Command, matches func(*logv1.VM) bool) (affected string, changes bool) {
	kind, name := record.SubjectOf(cmd)
	if kind != logv1.Kind_KIND_IMAGE {
		return "", false
	}
	users := imageUsers{s, matches}
	image := s.Image("sha256:" + name)

	switch op := cmd.Op.(type) {
	case *logv1.Command_TagImage:
		losesName := image.GetName() != "" && image.Name != op.TagImage.GetName()
		if losesName && users.need(image, "") {
			return name, true
		}
		return op.TagImage.GetName(), users.loseName(name, op.TagImage.GetName())
	case *logv1.Command_AddContainer:
		config := op.AddContainer.GetContainer()
		if changesProgram(image.GetContainer(), config) && users.need(image, "") {
			return name, true
		}
		for _, reference := range config.GetReferences() {
			if users.loseName(name, reference) {
				return reference, true
			}
		}
		return "", false
	}
	return name, users.need(cmp.Or(image, s.Image(name)), "") // name need not be a digest
}

// need reports whether one of the VMs uses an image, or was created from a name. The admin's next VM would use that name again.
func (u imageUsers) need(image *logv1.ArtifactRecord, name string) bool {
	reference, _ := vmspec.ImageReference("", name) // no VM has an invalid name
	references := append([]string{reference}, image.GetContainer().GetReferences()...)
	for _, r := range references {
		if anyVM(u, u.Usage().OfReference(r), u.includes) {
			return true
		}
	}
	if image == nil {
		return false
	}

	// The index also lists VMs for their earlier specs, which don't count here.
	isImage := func(a *blixardv1.ImageRef) bool { return a.GetDigest() == image.Digest }
	return anyVM(u, u.Usage().OfArtifact(image.Digest), func(vm *logv1.VM) bool {
		return u.includes(vm) && slices.ContainsFunc(record.SpecArtifacts(vm.Spec), isImage)
	})
}

// loseName reports whether the image with a digest gets a name that one of the VMs depends on.
func (u imageUsers) loseName(digest, name string) bool {
	holder := u.Image(name)
	return name != "" && holder.GetDigest() != digest && u.need(holder, name)
}

// changesProgram reports whether an image gets another configuration, which the next update of its VMs applies.
func changesProgram(old, next *logv1.ContainerConfig) bool {
	if old == nil || next == nil {
		return false
	}
	return !logv1.Equal(withoutOrigin(old), withoutOrigin(next))
}

// withoutOrigin returns a copy of a configuration without the fields that only identify its image.
func withoutOrigin(config *logv1.ContainerConfig) *logv1.ContainerConfig {
	config = proto.CloneOf(config)
	config.References = nil
	config.UnverifiedReferences = nil
	config.DeployedReferences = nil
	config.ManifestDigest = ""
	return config
}
