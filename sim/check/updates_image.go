package check

import (
	"slices"

	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file checks the changes of a VM's container image, as docs/images.md describes them.
// All writable layers are on one disk of the VM, whose bytes volumesChecker follows through faults.

// The promises.
const (
	KeepsImage  = "a VM keeps its image and its kernel"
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

// CheckUpdate checks the image, the writable layer and the unnamed volumes. resolveTag returns the digests of the images with a tag.
func (c imageChange) CheckUpdate(op *logv1.UpdateVMOp, resolveTag func(string) []string) {
	was := c.Old.WrittenSpec.GetImage()
	is := c.New.WrittenSpec.GetImage()
	image := imageOf(c.New.Spec)
	if was == nil || is == nil {
		return
	}
	if tag, _ := vmspec.ImageReference("", is.Reference); op.ResolveImage || is.Reference != was.Reference {
		c.Require(slices.Contains(resolveTag(tag), image) || is.Reference == "sha256:"+image, KeepsImage, "the VM lacks the image of its tag")
	} else {
		c.Require(image == imageOf(c.Old.Spec), KeepsImage, "the VM follows its tag without a request")
	}
	if layer := layerOf(c.New.Spec); image == imageOf(c.Old.Spec) {
		c.Require(layer == layerOf(c.Old.Spec), keepsLayer, "the same image has another writable layer")
	} else {
		c.Require(!hasLayer(c.Old.Spec, layer), keepsLayer, "the new image has an old writable layer")
	}
	for _, m := range record.ImageMounts(c.Old) {
		isKept := slices.ContainsFunc(c.New.Spec.Volumes, func(o *blixardv1.VolumeMount) bool {
			return o.Volume == m.Volume && (o.MountPoint == m.MountPoint || !record.IsImageVolume(c.New, o.Volume))
		})
		c.Require(isKept || slices.Contains(op.DetachPaths, m.MountPoint), keepsVolume, "the VM loses its volume at "+m.MountPoint)
	}
}

// CheckRollback checks the image and the writable layer. The result is the earlier spec with the layers of the new one.
func (c imageChange) CheckRollback(earlier *blixardv1.VMSpec) *blixardv1.VMSpec {
	if c.New.WrittenSpec.GetImage() == nil || c.Old.Spec.GetBoot().GetProgram() == nil || earlier.GetBoot().GetProgram() == nil {
		return earlier
	}
	earlier = logv1.Clone(earlier)
	had := earlier.GetBoot().Program
	has := c.New.Spec.GetBoot().Program
	c.Require(imageOf(earlier) == imageOf(c.New.Spec), KeepsImage, "the rollback has another image")
	c.Require(hasLayer(c.Old.Spec, had.WritableLayer) == (has.WritableLayer == had.WritableLayer), keepsLayer, "the rollback has the wrong writable layer")
	had.WritableLayer = has.WritableLayer
	had.KeptWritableLayers = has.KeptWritableLayers
	return earlier
}

// CheckKeptWritableLayers checks the writable layers of the generations that a later rollback can reach.
func (c imageChange) CheckKeptWritableLayers(history []*logv1.Generation) {
	if c.Old.WrittenSpec.GetImage() == nil || c.New.WrittenSpec.GetImage() == nil {
		return
	}
	old := c.Old.Spec
	next := c.New.Spec
	st := c.Old.GetStatus()
	mayHaveWorked := st.GetSpecGeneration() == c.Old.SpecGeneration && st.GetHealth() != logv1.HealthState_HEALTH_STATE_UNHEALTHY &&
		st.GetPhase() != logv1.Phase_PHASE_FAILED
	for _, g := range history {
		if n := layerOf(g.Spec); imageOf(g.Spec) != "" {
			c.Require(n != layerOf(next) || imageOf(g.Spec) == imageOf(next), keepsLayer, "a writable layer is mounted over another image")
			c.Require(!hasLayer(old, n) || hasLayer(next, n) || n != layerOf(old) && mayHaveWorked, keepsLayer, "a needed writable layer is dropped")
		}
	}
}
