package check

import (
	"slices"
	"strings"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm/bootspec"
)

// writableLayersChecker checks that the writable layer of a VM reserves its size divided by the overcommit factor.
// Each VOLUME path of its image has a volume. The writable layer is a disk of the VM, so disksChecker checks its bytes.
type writableLayersChecker struct{}

const (
	layerCounted  = "a writable layer counts with the overcommit factor"
	pathHasVolume = "each VOLUME path has a volume"
)

func (ck *writableLayersChecker) subscribe(w *env) {
	w.onEntry(ck.onEntry)
}

func (ck *writableLayersChecker) onEntry(w *env, n *newest.State) {
	for _, c := range n.ChangedVMs {
		vm := c.New
		if vm.GetWrittenSpec().GetImage() == nil {
			continue
		}
		w.checks["writable-layers"]++
		if p, want := vm.Placement, reservedDisk(vm.Spec, n.Meta.Settings); p.GetIncarnation().GetIndex() == n.Index && p.DiskMib != want {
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

// reservedDisk returns the MiB that the disks of a VM with a container image reserve; 0 for other VMs.
func reservedDisk(spec *blixardv1.VMSpec, settings *logv1.Settings) (mib uint64) {
	for _, d := range spec.GetBoot().GetDisks() {
		switch {
		case spec.GetBoot().Program == nil, isInVolume(spec, d):
		case d.Name == bootspec.WritableLayerDisk:
			mib += d.SizeMiB() * 1000 / uint64(settings.DiskOvercommitMilli)
		default:
			mib += d.SizeMiB()
		}
	}
	return mib
}
