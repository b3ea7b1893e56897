package check

import (
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/check/fit"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// writableLayersChecker checks that the writable layer of a VM reserves its size divided by the overcommit factor.
// Each VOLUME path of its image has a volume. The writable layer is a disk of the VM, so volumesChecker checks its bytes.
type writableLayersChecker struct{}

const (
	layerCounted  = "a writable layer counts with the overcommit factor"
	pathHasVolume = "each VOLUME path has a volume"
)

func (ck *writableLayersChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
}

func (ck *writableLayersChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVolumes {
		v := n.Volumes[c.Name]
		checkLayer(w, v)

		isNew := c.Old == nil && v != nil && w.before.Volume(c.Name) == nil
		if !isNew || !isWritableLayer(n, v) {
			continue
		}

		// A disk with a source does not begin empty, whatever its name is.
		isBlank := bootspec.WritableLayerMiB(n.VMByUID(v.Owner).Spec.GetBoot()) > 0
		if isBlank && v.OvercommitMilli != n.Meta.Settings.DiskOvercommitMilli {
			w.FailRun(layerCounted, "index %d: %s has the factor %d/1000", n.Index, v.Name, v.OvercommitMilli)
		}
	}

	for _, c := range n.ChangedVMs {
		vm := c.New
		for _, hold := range vm.GetVolumes() {
			checkLayer(w, n.Volumes[hold.Volume])
		}
		if vm.GetWrittenSpec().GetImage() == nil {
			continue
		}
		w.checks["writable-layers"]++
		p := vm.Placement
		want := readOnlyMiB(vm.Spec)
		if p.GetIncarnation().GetIndex() == n.Index && p.DiskMib != want {
			w.FailRun(layerCounted, "index %d: %s reserves %d MiB on %s, want %d", n.Index, vm.Name, p.DiskMib, p.Node, want)
		}
		if !strings.HasPrefix(vm.Name, "app-") { // explorers change the VOLUME paths of an image that is in use
			continue
		}
		for _, path := range w.images.images[bootspec.RootOf(vm.Spec.GetBoot()).Source.Digest].GetContainer().GetVolumes() {
			if !slices.ContainsFunc(vm.Spec.Volumes, func(m *blixardv1.VolumeMount) bool { return m.MountPoint == path }) {
				w.FailRun(pathHasVolume, "index %d: %s has no volume at %s", n.Index, vm.Name, path)
			}
		}
	}
}

// isWritableLayer reports whether a volume is the present writable layer of a VM.
func isWritableLayer(n *newest.State, v *logv1.ClusterVolume) bool {
	return v.Disk == bootspec.WritableLayerDisk && !v.Replaced && n.VMByUID(v.Owner).GetSpec().GetBoot().GetProgram() != nil
}

// checkLayer checks that only the writable layer of a VM that can't run reserves nothing. The volume may be nil.
func checkLayer(w *env, v *logv1.ClusterVolume) {
	if v == nil || v.Deleting || v.Replaced {
		return
	}

	n := &w.Newest
	vm := n.VMByUID(v.Owner)
	isIdle := isWritableLayer(n, v) && (vm.Deallocated || vm.Placement == nil)
	if v.Idle != isIdle {
		w.FailRun(layerCounted, "index %d: %s is idle: %t, want %t", n.Index, v.Name, v.Idle, isIdle)
	}
}

// containerMiB returns the space that a stopped VM with a container image reserves again at its start; 0 for other VMs.
func containerMiB(n *newest.State, vm *logv1.VM) uint64 {
	if vm.Spec.GetBoot().GetProgram() == nil {
		return 0
	}

	mib := readOnlyMiB(vm.Spec)
	for _, v := range n.VolumesOf(vm) {
		if v.Idle && v.Replication == nil {
			mib += fit.ReservedMiB(v, v.Spec.SizeMib)
		}
	}
	return mib
}
