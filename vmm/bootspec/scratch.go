package bootspec

import (
	"slices"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// A scratch volume is an image of a NixOS VM that lasts as long as the guest's memory. So it is not an own disk: the
// cluster has no volume for it, and nothing that concerns volumes applies, such as copies, backups, ties or the trash.
// The VM's placement reserves its space, and the host creates the file for each instance.

// IsScratch reports whether a spec declares an image as a scratch volume.
func IsScratch(spec *blixardv1.VMSpec, image string) bool {
	return slices.Contains(spec.GetScratchVolumes(), image)
}

// ScratchVolumes returns those of a spec's scratch volumes that would otherwise be own disks. A valid spec has no others.
func ScratchVolumes(spec *blixardv1.VMSpec) []OwnDisk {
	if len(spec.GetScratchVolumes()) == 0 {
		return nil
	}
	return slices.DeleteFunc(writableDisks(spec), func(disk OwnDisk) bool { return disk.IsDirectory() || !IsScratch(spec, disk.Name) })
}

// ScratchMiB returns the total size of a spec's scratch volumes.
func ScratchMiB(spec *blixardv1.VMSpec) (mib uint64) {
	for _, volume := range ScratchVolumes(spec) {
		mib += volume.SizeMiB
	}
	return mib
}
