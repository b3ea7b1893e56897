package check

import (
	"slices"
	"strings"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	"github.com/blixard/blixard/core/vmspec"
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

func (ck *writableLayersChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVolumes {
		volume := latest.Volumes[change.Name]
		checkLayer(w, volume)

		isNew := change.Old == nil && volume != nil && w.before.Volume(change.Name) == nil
		wasStaged := isNew && newest.Any(w.before, func(v *logv1.ClusterVolume) bool { return v.IsStaged() && v.Uid == volume.Uid })
		if !isNew || wasStaged || !isWritableLayer(latest, volume) {
			continue
		}

		// A disk with a source does not begin empty, whatever its name is.
		owner := latest.VMByUID(volume.Owner)
		isBlank := bootspec.WritableLayerMiB(owner.Spec.GetBoot()) > 0
		if isBlank && volume.OvercommitMilli != latest.Meta.Settings.DiskOvercommitMilli {
			w.FailRun(layerCounted, "index %d: %s has the factor %d/1000", latest.Index, volume.Name, volume.OvercommitMilli)
		}
	}

	for _, change := range latest.ChangedVMs {
		vm := change.New
		for _, hold := range vm.GetVolumes() {
			checkLayer(w, latest.Volumes[hold.Volume])
		}
		if vmspec.NamesImages(vm.GetWrittenSpec()) {
			ck.checkContainer(w, latest, vm)
		}
	}
}

// checkContainer checks the reservation and the volumes of a VM with a container image.
func (ck *writableLayersChecker) checkContainer(w *env, latest *newest.State, vm *logv1.VM) {
	w.checks["writable-layers"]++
	want := placedMiB(vm.Spec)

	// A stopped VM is placed by an offline move. capacityChecker checks its smaller reservation.
	isPlacedToRun := placedAt(vm) == latest.Index && !vm.Deallocated
	if isPlacedToRun && vm.Placement.DiskMib != want {
		w.FailRun(layerCounted, "index %d: %s reserves %d MiB on %s, want %d",
			latest.Index, vm.Name, vm.Placement.DiskMib, vm.Placement.Node, want)
	}

	if !strings.HasPrefix(vm.Name, "app-") { // explorers change the VOLUME paths of an image that is in use
		return
	}
	for _, container := range record.Containers(vm) {
		ck.checkVolumePaths(w, container)
	}
}

func (ck *writableLayersChecker) checkVolumePaths(w *env, vm *logv1.VM) {
	digest := bootspec.RootOf(vm.Spec.GetBoot()).Source.Digest
	for _, path := range w.images.images[digest].GetContainer().GetVolumes() {
		isAtPath := func(m *blixardv1.VolumeMount) bool { return m.MountPoint == path }
		if !slices.ContainsFunc(vm.Spec.Volumes, isAtPath) {
			w.FailRun(pathHasVolume, "index %d: %s has no volume at %s", w.Newest.Index, vm.Name, path)
		}
	}
}

// isWritableLayer reports whether a volume is the present writable layer of a VM.
func isWritableLayer(latest *newest.State, v *logv1.ClusterVolume) bool {
	return v.Disk == bootspec.WritableLayerDisk && !v.IsReplaced() && bootspec.HasPrograms(latest.VMByUID(v.Owner).GetSpec().GetBoot())
}

// checkLayer checks that only the writable layer of a VM that can't run reserves nothing. The volume may be nil.
func checkLayer(w *env, volume *logv1.ClusterVolume) {
	if volume == nil || volume.IsDeleting() || volume.IsReplaced() {
		return
	}

	latest := &w.Newest
	vm := latest.VMByUID(volume.Owner)
	isIdle := isWritableLayer(latest, volume) && (vm.Deallocated || vm.Placement == nil)
	if volume.Idle != isIdle && !w.excusesVMTask(cluster.ReservationTask, vm.GetName()) {
		w.FailRun(layerCounted, "index %d: %s is idle: %t, want %t", latest.Index, volume.Name, volume.Idle, isIdle)
	}
}

// containerMiB returns the space that a stopped VM with a container image reserves again at its start; 0 for other VMs.
func containerMiB(latest *newest.State, vm *logv1.VM) uint64 {
	if !bootspec.HasPrograms(vm.Spec.GetBoot()) {
		return 0
	}

	mib := placedMiB(vm.Spec)
	for _, volume := range latest.VolumesOf(vm) {
		if volume.Idle && volume.Replication == nil {
			mib += fit.ReservedMiB(volume, volume.Spec.SizeMib)
		}
	}
	return mib
}
