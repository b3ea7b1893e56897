package bootspec

import (
	"github.com/blixard/blixard/proto/advice"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// RemedyFor returns the advice for a fault that the guest of a VM has reported, or nil. The fault may be nil.
//
// A guest is not trusted, and the advice for a damaged disk overwrites it. So the guest can only choose among the volumes of its spec.
func RemedyFor(fault *advice.DiskFault, vm string, spec *blixardv1.VMSpec) *advice.Remedy {
	switch {
	case fault == nil:
		return nil
	case fault.Reason == advice.DiskTooSmall:
		return advice.EnlargeVolume.With()
	case fault.Reason != advice.DiskDamaged:
		return nil
	case fault.Volume == "":
		return advice.RepairDisk.With(vm+"/"+WritableLayerDisk, vm)
	}

	for _, container := range Containers(spec) {
		for _, mount := range container.Spec.GetVolumes() {
			if mount.Volume == fault.Volume {
				return advice.RepairDisk.With(mount.Volume, mount.Volume)
			}
		}
	}
	return nil
}
