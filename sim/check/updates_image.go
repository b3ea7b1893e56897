package check

import (
	"cmp"
	"slices"

	"google.golang.org/protobuf/proto"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file checks the changes of a VM's container image, as docs/spec/images.md describes them.
// All writable layers are on one disk of the VM, whose bytes volumesChecker follows through faults.

// The promises.
const (
	KeepsImage  = "a VM keeps its image"
	keepsLayer  = "a writable layer stays with its image until the next successful update"
	keepsVolume = "each VOLUME path has a volume"
)

func imageOf(s *blixardv1.VMSpec) string { return bootspec.RootOf(s.GetBoot()).GetSource().GetDigest() }
func layerOf(s *blixardv1.VMSpec) uint64 { return s.GetBoot().GetProgram().GetWritableLayer() }

func hasLayer(s *blixardv1.VMSpec, n uint64) bool {
	return layerOf(s) == n || slices.Contains(s.GetBoot().GetProgram().GetKeptWritableLayers(), n)
}

// imageChange is an accepted update or rollback.
type imageChange struct {
	Old, New *logv1.VM
	// Require reports a broken promise unless ok is set.
	Require func(ok bool, promise, what string)
}

// eachContainer calls check with the change of each container of the new spec. Old has no spec for an added container.
func (c imageChange) eachContainer(check func(name string, change imageChange)) {
	for _, container := range record.Containers(c.New) {
		name := record.ContainerName(container)
		check(name, imageChange{Old: cmp.Or(record.Container(c.Old, name), &logv1.VM{}), New: container, Require: c.Require})
	}
}

// CheckUpdate checks the image, the writable layer and the unnamed volumes. resolveTag returns the digests of the images with a tag.
func (c imageChange) CheckUpdate(op *logv1.UpdateVMOp, resolveTag func(string) []string) {
	c.eachContainer(func(_ string, container imageChange) { container.checkUpdatedImage(op, resolveTag) })

	for _, container := range record.Containers(c.Old) {
		for _, mount := range container.Spec.Volumes {
			mustStay := record.IsImageVolume(c.Old, mount.Volume) && !slices.Contains(record.DetachedPaths(op.DetachPaths, record.ContainerName(container)), mount.MountPoint)
			c.Require(!mustStay || keepsMount(c.New, mount), keepsVolume, container.Name+" loses its volume at "+mount.MountPoint)
		}
	}
}

func (c imageChange) checkUpdatedImage(op *logv1.UpdateVMOp, resolveTag func(string) []string) {
	oldSource := c.Old.WrittenSpec.GetImage()
	source := c.New.WrittenSpec.GetImage()
	if source == nil || (oldSource == nil && c.Old.Spec != nil) {
		return
	}

	image := imageOf(c.New.Spec)
	isSameImage := image == imageOf(c.Old.Spec)
	if op.ResolveImage || source.Reference != oldSource.GetReference() {
		tag, _ := vmspec.ImageReference("", source.Reference)
		isNamed := slices.Contains(resolveTag(tag), image) || source.Reference == "sha256:"+image
		c.Require(isNamed, KeepsImage, "the VM lacks the image of its tag")
	} else {
		c.Require(isSameImage, KeepsImage, "the VM follows its tag without a request")
	}

	layer := layerOf(c.New.Spec)
	if isSameImage && source.Recreations == oldSource.Recreations {
		c.Require(layer == layerOf(c.Old.Spec), keepsLayer, "the same image has another writable layer")
	} else {
		c.Require(!hasLayer(c.Old.Spec, layer), keepsLayer, "a new image or a recreated container has an old writable layer")
	}
}

// keepsMount reports whether a VM still has the volume of a VOLUME path: at that path, or as a volume that its user has named.
func keepsMount(vm *logv1.VM, old *blixardv1.VolumeMount) bool {
	isKept := func(mount *blixardv1.VolumeMount) bool {
		return mount.Volume == old.Volume && (mount.MountPoint == old.MountPoint || !record.IsImageVolume(vm, mount.Volume))
	}
	return slices.ContainsFunc(record.Containers(vm), func(container *logv1.VM) bool { return slices.ContainsFunc(container.Spec.Volumes, isKept) })
}

// CheckRollback checks the image and the writable layer. The result is the earlier spec with the layers of the new one.
func (c imageChange) CheckRollback(earlier *blixardv1.VMSpec) *blixardv1.VMSpec {
	earlier = proto.CloneOf(earlier)
	c.eachContainer(func(name string, container imageChange) {
		container.checkRolledBackImage(vmspec.ContainerSpec(earlier, name))
	})
	return earlier
}

// checkRolledBackImage gives the earlier spec of a container the layers of its new one.
func (c imageChange) checkRolledBackImage(earlier *blixardv1.VMSpec) {
	wereContainers := c.Old.Spec.GetBoot().GetProgram() != nil && earlier.GetBoot().GetProgram() != nil
	if !wereContainers || c.New.WrittenSpec.GetImage() == nil {
		return
	}

	had := earlier.GetBoot().Program
	has := c.New.Spec.GetBoot().Program
	c.Require(imageOf(earlier) == imageOf(c.New.Spec), KeepsImage, "the rollback has another image")

	// The VM gets the earlier layer back exactly if it has kept that layer.
	wasKept := hasLayer(c.Old.Spec, had.WritableLayer)
	isBack := has.WritableLayer == had.WritableLayer
	c.Require(wasKept == isBack, keepsLayer, "the rollback has the wrong writable layer")

	had.WritableLayer = has.WritableLayer
	had.KeptWritableLayers = has.KeptWritableLayers
}

// CheckKeptWritableLayers checks the writable layers of the generations that a later rollback can reach.
func (c imageChange) CheckKeptWritableLayers(history []*logv1.Generation) {
	c.eachContainer(func(name string, container imageChange) { container.checkKeptLayers(name, history) })
}

func (c imageChange) checkKeptLayers(container string, history []*logv1.Generation) {
	if c.Old.WrittenSpec.GetImage() == nil || c.New.WrittenSpec.GetImage() == nil {
		return
	}

	old := c.Old.Spec
	next := c.New.Spec
	status := c.Old.GetStatus()
	hasFailed := status.GetHealth() == logv1.HealthState_HEALTH_STATE_UNHEALTHY || status.GetPhase() == logv1.Phase_PHASE_FAILED
	mayHaveWorked := status.GetSpecGeneration() == c.Old.SpecGeneration && !hasFailed

	for _, generation := range history {
		earlier := vmspec.ContainerSpec(generation.Spec, container)
		image := imageOf(earlier)
		if image == "" {
			continue
		}

		layer := layerOf(earlier)
		if layer == layerOf(next) {
			c.Require(image == imageOf(next), keepsLayer, "a writable layer is mounted over another image")
		}

		// Once the replaced spec has worked, the layers of the specs before it may go.
		if hasLayer(old, layer) && !hasLayer(next, layer) {
			c.Require(layer != layerOf(old) && mayHaveWorked, keepsLayer, "a needed writable layer is dropped")
		}
	}
}
