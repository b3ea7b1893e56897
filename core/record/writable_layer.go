package record

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/protobuf/proto"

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

// Of returns the change as one container sees it. If the change adds a container, Old has no spec.
func (c ImageChange) Of(container string) ImageChange {
	if container == "" {
		return c
	}

	// The volumes of volumes_from belong to another container, so they count as written ones.
	writtenSpec := func(spec, written *blixardv1.VMSpec) *blixardv1.VMSpec {
		own := vmspec.ContainerSpec(written, container)
		if own != nil {
			own.Volumes = slices.Concat(own.Volumes, vmspec.InheritedVolumes(spec, container))
		}
		return own
	}

	of := ImageChange{Old: cmp.Or(Container(c.Old, container), &logv1.VM{}), Meta: c.Meta}
	of.Old.WrittenSpec = writtenSpec(c.Old.Spec, c.Old.WrittenSpec)
	for _, g := range c.History {
		if spec := vmspec.ContainerSpec(g.Spec, container); spec != nil {
			of.History = append(of.History, &logv1.Generation{Spec: spec, WrittenSpec: writtenSpec(g.Spec, g.WrittenSpec)})
		}
	}
	return of
}

// WritableLayers returns the writable layer of each container of a spec.
func WritableLayers(spec *blixardv1.VMSpec) (layers []uint64) {
	for _, container := range bootspec.Containers(spec) {
		layers = append(layers, programOf(container.Spec).GetWritableLayer())
	}
	return layers
}

func programOf(spec *blixardv1.VMSpec) *blixardv1.Program { return spec.GetBoot().GetProgram() }

// ImageOf returns the digest of the container image of a spec, or "".
func ImageOf(spec *blixardv1.VMSpec) string {
	return bootspec.RootOf(spec.GetBoot()).GetSource().GetDigest()
}

// newNumber returns a number that no writable layer of the VM has had. The VM may have come from another cluster.
func (c ImageChange) newNumber() uint64 {
	const indexBits = 40
	fromEntry := c.Meta.Generation<<indexBits | c.Meta.Applied

	old := programOf(c.Old.Spec)
	highest := old.GetWritableLayer()
	for _, layer := range old.GetKeptWritableLayers() {
		highest = max(highest, layer)
	}
	return max(fromEntry, highest+1)
}

// works reports whether the newest spec of a VM is a success: its program is running and healthy, or has ended with 0.
func works(vm *logv1.VM) bool {
	status := vm.GetStatus()
	if status.GetSpecGeneration() != vm.SpecGeneration || status.GetFailures() != 0 {
		return false
	}

	if status.GetPhase() == logv1.Phase_PHASE_RUNNING {
		return status.GetHealth() == logv1.HealthState_HEALTH_STATE_HEALTHY || status.GetHealth() == logv1.HealthState_HEALTH_STATE_UNSPECIFIED
	}
	return status.GetPhase() == logv1.Phase_PHASE_STOPPED && HasFinished(vm)
}

// kept returns the present writable layer, and the kept ones that a rollback can reach.
func (c ImageChange) kept() []uint64 {
	old := programOf(c.Old.Spec)
	isUnreachable := func(layer uint64) bool { return !c.historyUses(layer) }
	older := slices.DeleteFunc(slices.Clone(old.KeptWritableLayers), isUnreachable)

	// The last layer that has worked comes first.
	if works(c.Old) {
		return slices.Insert(older, 0, old.WritableLayer)
	}
	return append(older, old.WritableLayer)
}

func (c ImageChange) historyUses(layer uint64) bool {
	return slices.ContainsFunc(c.History, func(g *logv1.Generation) bool { return programOf(g.Spec).GetWritableLayer() == layer })
}

// keptExcept returns the result of kept without one layer.
func (c ImageChange) keptExcept(layer uint64) []uint64 {
	return slices.DeleteFunc(c.kept(), func(other uint64) bool { return other == layer })
}

// Update sets the writable layers in the next spec of a container, which was resolved from written. Another name of the same image changes nothing.
func (c ImageChange) Update(next *blixardv1.VMSpec, written *blixardv1.ContainerImage) {
	old := programOf(c.Old.Spec)
	program := programOf(next)
	if c.Old.Spec == nil { // the disk may have the layers of an earlier container with this name
		program.WritableLayer = c.newNumber()
	}
	if old == nil {
		return
	}

	isRecreated := written.Recreations != c.Old.WrittenSpec.GetImage().GetRecreations()
	if ImageOf(next) == ImageOf(c.Old.Spec) && !isRecreated {
		program.Image = old.Image
		program.WritableLayer = old.WritableLayer
		program.KeptWritableLayers = old.KeptWritableLayers
		return
	}

	// If the present layer works, only it and its predecessor stay. The predecessor stays because this update has not succeeded yet.
	kept := c.kept()
	if works(c.Old) {
		kept = kept[:min(2, len(kept))]
	}
	program.WritableLayer = c.newNumber()
	program.KeptWritableLayers = kept
}

// Rollback returns an earlier generation with its writable layers, or with new ones if a guest may have deleted them.
func (c ImageChange) Rollback(g *logv1.Generation) *logv1.Generation {
	if !vmspec.NamesImages(g.WrittenSpec) {
		return g
	}

	g = proto.CloneOf(g)
	for _, container := range bootspec.Containers(g.Spec) {
		c.Of(container.Name).rollBack(programOf(container.Spec))
	}
	return g
}

// rollBack sets the writable layers in the earlier program of a container.
func (c ImageChange) rollBack(program *blixardv1.Program) {
	old := programOf(c.Old.Spec)
	if old == nil {
		return
	}

	program.KeptWritableLayers = old.KeptWritableLayers
	if program.WritableLayer == old.WritableLayer {
		return
	}

	if !slices.Contains(old.KeptWritableLayers, program.WritableLayer) {
		program.WritableLayer = c.newNumber()
	}
	program.KeptWritableLayers = c.keptExcept(program.WritableLayer)
}

// Revert gives the next spec the writable layers in the spec of a snapshot. The snapshot brings them back even if a
// guest has deleted them. The present layers are kept, because the revert may be cancelled.
func (c ImageChange) Revert(next, saved *blixardv1.VMSpec) {
	for _, container := range bootspec.Containers(next) {
		program := programOf(container.Spec)
		if program == nil {
			continue
		}

		program.WritableLayer = programOf(vmspec.ContainerSpec(saved, container.Name)).GetWritableLayer()
		if change := c.Of(container.Name); programOf(change.Old.Spec) != nil {
			program.KeptWritableLayers = change.keptExcept(program.WritableLayer)
		}
	}
}

// DetachedPaths returns the paths of UpdateVMOp.detach_paths for one container. In a pod, the paths are written as
// CONTAINER:PATH, because its replicas have other data at the same paths.
func DetachedPaths(entries []string, container string) (paths []string) {
	if container == "" {
		return entries
	}
	for _, entry := range entries {
		if path, isOfContainer := strings.CutPrefix(entry, container+":"); isOfContainer {
			paths = append(paths, path)
		}
	}
	return paths
}

// AbandonedVolume returns an unnamed volume that becomes unused because the next spec lacks its container, or nil. The
// volumes at the paths in detach don't count.
func (c ImageChange) AbandonedVolume(next *blixardv1.VMSpec, detach []string) *blixardv1.VolumeMount {
	for _, container := range bootspec.PodContainers(c.Old.Spec) {
		if vmspec.ContainerNamed(next, container.Name) != nil {
			continue
		}
		for _, mount := range ImageMounts(c.Of(container.Name).Old) {
			isUsed := slices.ContainsFunc(next.Volumes, func(m *blixardv1.VolumeMount) bool { return m.Volume == mount.Volume })
			if !isUsed && !slices.Contains(DetachedPaths(detach, container.Name), mount.MountPoint) {
				return mount
			}
		}
	}
	return nil
}

// KeepVolumes gives the next spec the unnamed volumes at some paths. The result is one that the spec would leave unused, or nil.
// A volume that a rollback has detached returns with the next image that has its path. volume returns the record with a name.
func (c ImageChange) KeepVolumes(next *blixardv1.VMSpec, paths, detach []string, volume func(string) *logv1.ClusterVolume) (unused *blixardv1.VolumeMount) {
	isSameImage := ImageOf(next) == ImageOf(c.Old.Spec)
	for _, mount := range ImageMounts(c.Old) {
		isNamed := slices.ContainsFunc(next.Volumes, func(m *blixardv1.VolumeMount) bool { return m.Volume == mount.Volume })
		if isNamed || slices.Contains(detach, mount.MountPoint) {
			continue
		}

		// A volume that only the image declares stays for as long as the image does.
		isFromSameImage := isSameImage && !slices.Contains(c.Old.WrittenSpec.GetImage().Volumes, mount.MountPoint)
		isWanted := isFromSameImage || slices.Contains(paths, mount.MountPoint)
		if !isWanted {
			return mount
		}
		isMounted := vmspec.AddImageMount(next, mount)
		if !isMounted {
			return mount
		}
	}

	c.reattachVolumes(next, paths, detach, volume)
	return nil
}

// reattachVolumes mounts the unnamed volumes that earlier specs had at the paths. The newest one at a path is used.
func (c ImageChange) reattachVolumes(next *blixardv1.VMSpec, paths, detach []string, volume func(string) *logv1.ClusterVolume) {
	for _, g := range slices.Backward(c.History) {
		earlier := &logv1.VM{Spec: g.Spec, WrittenSpec: g.WrittenSpec}
		for _, mount := range ImageMounts(earlier) {
			stored := volume(mount.Volume)
			exists := stored != nil && !stored.IsDeleting()
			isWanted := slices.Contains(paths, mount.MountPoint) && !slices.Contains(detach, mount.MountPoint)
			if exists && isWanted {
				AddImageVolume(next, mount.Volume, mount.MountPoint, 0)
			}
		}
	}
}

const diskPrefix = "image-volume-"

// AddImageVolume mounts an unnamed volume unless its path has a mount, and reports whether it did. The disk gets the first free number from n on.
func AddImageVolume(spec *blixardv1.VMSpec, name, path string, n int) bool {
	hasNumber := func(m *blixardv1.VolumeMount) bool { return m.Disk == fmt.Sprint(diskPrefix, n) }
	for slices.ContainsFunc(spec.Volumes, hasNumber) {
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
