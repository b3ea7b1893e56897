package vmspec

import (
	"github.com/blixard/blixard/core/text"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// WhyNoSnapshot returns the feature of a spec that snapshots don't support, or "".
func WhyNoSnapshot(spec *blixardv1.VMSpec) string {
	switch {
	case NixBuilt(spec):
		return whyNoNixSnapshot(spec)
	case len(spec.AttachedShares()) > 0:
		return text.ShareSnapshots.With()
	}
	return ""
}

// SnapshotMiB returns the maximum size of a snapshot of a VM with spec, without its named volumes.
func SnapshotMiB(spec *blixardv1.VMSpec) uint64 {
	const state = 16 // MiB of device state
	size := spec.MemoryMiB() + state
	for _, d := range OwnDisks(spec) {
		size += d.SizeMiB
	}
	return size
}
