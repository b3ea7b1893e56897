package record

import (
	"fmt"
	"slices"
	"strings"

	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// This file decides which writable layer and which unnamed volumes a VM has after a change of its container image.
//
// A writable layer belongs to one image. All layers of a VM are directories on its disk named writable-layer, so copies, snapshots,
// backups and moves carry them together. The spec names the writable layer in use, and those that the guest must not delete.
// Numbers only grow, also across a restore of the cluster. The first kept writable layer is the last one that has worked.

// ImageChange is an entry of the log that gives an existing VM another spec.
type ImageChange struct {
	Old     *logv1.VM
	History []*logv1.Generation
	Meta    *logv1.Meta
}

func programOf(spec *blixardv1.VMSpec) *blixardv1.Program { return spec.GetBoot().GetProgram() }

// ImageOf returns the digest of the container image of a spec, or "".
func ImageOf(spec *blixardv1.VMSpec) string {
	return bootspec.RootOf(spec.GetBoot()).GetSource().GetDigest()
}

// newNumber returns a number that no writable layer of the VM has had. The VM may have come from another cluster.
func (c ImageChange) newNumber() uint64 {
	was := programOf(c.Old.Spec)
	return max(c.Meta.Generation<<40|c.Meta.Applied, slices.Max(append([]uint64{was.WritableLayer}, was.KeptWritableLayers...))+1)
}

// works reports whether the newest spec of a VM is a success: its program is running and healthy, or has ended with 0.
func works(vm *logv1.VM) bool {
	st := vm.GetStatus()
	isHealthy := st.GetHealth() == logv1.HealthState_HEALTH_STATE_HEALTHY || st.GetHealth() == logv1.HealthState_HEALTH_STATE_UNSPECIFIED
	if st.GetSpecGeneration() != vm.SpecGeneration || st.GetFailures() != 0 {
		return false
	}

	if st.GetPhase() == logv1.Phase_PHASE_RUNNING {
		return isHealthy
	}
	return st.GetPhase() == logv1.Phase_PHASE_STOPPED && HasFinished(vm)
}

// kept returns the present writable layer, and the kept ones that a rollback can reach.
func (c ImageChange) kept() []uint64 {
	was := programOf(c.Old.Spec)
	older := slices.DeleteFunc(slices.Clone(was.KeptWritableLayers), func(n uint64) bool {
		return !slices.ContainsFunc(c.History, func(g *logv1.Generation) bool { return programOf(g.Spec).GetWritableLayer() == n })
	})
	if works(c.Old) {
		return slices.Insert(older, 0, was.WritableLayer)
	}
	return append(older, was.WritableLayer)
}

// Update sets the writable layers of the next spec. Another name of the same image changes nothing.
func (c ImageChange) Update(next *blixardv1.VMSpec) {
	was := programOf(c.Old.Spec)
	p := programOf(next)
	if was == nil {
		return
	}

	switch {
	case ImageOf(next) == ImageOf(c.Old.Spec):
		p.Image = was.Image
		p.WritableLayer = was.WritableLayer
		p.KeptWritableLayers = was.KeptWritableLayers
	default:
		kept := c.kept()
		p.WritableLayer = c.newNumber()
		p.KeptWritableLayers = kept
		if works(c.Old) { // its predecessor stays, because this update has not succeeded yet
			p.KeptWritableLayers = p.KeptWritableLayers[:min(2, len(p.KeptWritableLayers))]
		}
	}
}

// Rollback returns an earlier generation with its writable layer, or with a new one if a guest may have deleted that.
func (c ImageChange) Rollback(g *logv1.Generation) *logv1.Generation {
	was := programOf(c.Old.Spec)
	if was == nil || g.WrittenSpec.GetImage() == nil {
		return g
	}

	g = logv1.Clone(g)
	p := programOf(g.Spec)
	p.KeptWritableLayers = was.KeptWritableLayers
	if p.WritableLayer == was.WritableLayer {
		return g
	}
	if !slices.Contains(was.KeptWritableLayers, p.WritableLayer) {
		p.WritableLayer = c.newNumber()
	}
	p.KeptWritableLayers = slices.DeleteFunc(c.kept(), func(n uint64) bool { return n == p.WritableLayer })
	return g
}

// Revert sets the writable layers of the next spec for a snapshot that has the given one. The snapshot brings that
// layer back even if a guest has deleted it. The present layers are kept, because the revert may be cancelled.
func (c ImageChange) Revert(next *blixardv1.VMSpec, layer uint64) {
	p := programOf(next)
	if p == nil || programOf(c.Old.Spec) == nil {
		return
	}
	p.WritableLayer = layer
	p.KeptWritableLayers = slices.DeleteFunc(c.kept(), func(n uint64) bool { return n == layer })
}

// KeepVolumes gives the next spec the unnamed volumes at some paths. The result is one that the spec would leave unused, or nil.
// A volume that a rollback has detached returns with the next image that has its path. volume returns the record with a name.
func (c ImageChange) KeepVolumes(next *blixardv1.VMSpec, paths, detach []string, volume func(string) *logv1.ClusterVolume) (unused *blixardv1.VolumeMount) {
	isSameImage := ImageOf(next) == ImageOf(c.Old.Spec)
	for _, m := range ImageMounts(c.Old) {
		isNamed := slices.ContainsFunc(next.Volumes, func(o *blixardv1.VolumeMount) bool { return o.Volume == m.Volume })
		isWanted := slices.Contains(paths, m.MountPoint) || (isSameImage && !slices.Contains(c.Old.WrittenSpec.GetImage().Volumes, m.MountPoint))
		if isNamed || slices.Contains(detach, m.MountPoint) {
			continue
		}

		isMounted := isWanted && vmspec.AddImageMount(next, m)
		if !isMounted {
			return m
		}
	}

	for _, g := range slices.Backward(c.History) {
		for _, m := range ImageMounts(&logv1.VM{Spec: g.Spec, WrittenSpec: g.WrittenSpec}) {
			if v := volume(m.Volume); v != nil && !v.Deleting && slices.Contains(paths, m.MountPoint) && !slices.Contains(detach, m.MountPoint) {
				AddImageVolume(next, m.Volume, m.MountPoint, 0)
			}
		}
	}
	return nil
}

const diskPrefix = "image-volume-"

// AddImageVolume mounts an unnamed volume unless its path has a mount, and reports whether it did. The disk gets the first free number from n on.
func AddImageVolume(spec *blixardv1.VMSpec, name, path string, n int) bool {
	for slices.ContainsFunc(spec.Volumes, func(m *blixardv1.VolumeMount) bool { return m.Disk == fmt.Sprint(diskPrefix, n) }) {
		n++
	}
	return vmspec.AddImageMount(spec, &blixardv1.VolumeMount{Volume: name, Disk: fmt.Sprint(diskPrefix, n), MountPoint: path})
}

// ImageVolumeMiB returns the size of a new volume for a mount of AddImageVolume, or 0 for another mount.
func ImageVolumeMiB(spec *blixardv1.VMSpec, m *blixardv1.VolumeMount) uint64 {
	if !strings.HasPrefix(m.Disk, diskPrefix) {
		return 0
	}
	return min(vmspec.DefaultSparseMiB, bootspec.WritableLayerMiB(spec.GetBoot()))
}
