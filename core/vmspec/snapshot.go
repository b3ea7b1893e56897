package vmspec

import (
	"slices"

	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// WhyNoSnapshot returns the feature of a spec that snapshots don't support, or "".
func WhyNoSnapshot(spec *blixardv1.VMSpec) string {
	switch {
	case NixBuilt(spec):
		return text.NixSnapshots.With()
	case slices.ContainsFunc(spec.GetVolumes(), func(m *blixardv1.VolumeMount) bool { return !IsOwnMount(m) }):
		return text.VolumeSnapshots.With()
	case len(spec.GetVolumes()) > 0 && len(OwnDisks(spec)) > 0: // a restore could not replace both kinds in one step
		return text.CopiesSnapshots.With()
	case len(spec.AttachedShares()) > 0:
		return text.ShareSnapshots.With()
	}
	return ""
}

// SnapshotMiB returns the maximum size of a snapshot of a VM with spec.
func SnapshotMiB(spec *blixardv1.VMSpec) uint64 {
	const state = 16 // MiB of device state
	size := spec.MemoryMiB() + state
	for _, d := range spec.GetBoot().GetDisks() {
		if !d.ReadOnly {
			size += d.SizeMiB()
		}
	}
	return size
}
