package vmspec

import (
	"fmt"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// ScratchClusterVersion is the first cluster version with VMSpec.scratch_volumes and MicrovmVolume.replaced_by_pre_start.
const ScratchClusterVersion = 2

// checkScratchVolumes checks that each scratch volume is an image which would otherwise be a blank disk of the VM.
func checkScratchVolumes(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.scratch_volumes"
	if len(s.ScratchVolumes) == 0 {
		return nil
	}
	if !NixBuilt(s) {
		return text.Invalid(field, text.ScratchNeedsNixOS)
	}

	suitable := bootspec.ScratchVolumes(s)
	for i, image := range s.ScratchVolumes {
		at := fmt.Sprintf("%s[%d]", field, i)
		if !slices.ContainsFunc(suitable, func(disk OwnDisk) bool { return disk.Name == image }) {
			return text.Invalid(at, text.ScratchUnknown, image)
		}
		if slices.Contains(s.ScratchVolumes[:i], image) {
			return text.Invalid(at, text.Duplicate, image)
		}
		if origin := bootspec.OriginOf(s, image); origin != nil {
			return text.Invalid(at, text.ScratchOfImport, image, origin.Source)
		}
	}

	// Backups and moves take the whole directory, and hosts never delete a file in it.
	if bootspec.HasDirectory(s) {
		return text.Invalid(field, text.ScratchBesideDirectory, DescribeTies(directoryTies(s)))
	}
	return nil
}

// DiskReplacedByPreStart returns the first own disk of a flake that its preStart deletes or replaces, or "".
func DiskReplacedByPreStart(spec *blixardv1.VMSpec) string {
	for _, volume := range spec.GetFlake().GetConfig().GetVolumes() {
		if volume.GetReplacedByPreStart() && bootspec.HasOwnDisk(spec, volume.Image) {
			return volume.Image
		}
	}
	return ""
}

// WritesOnlyScratch reports whether a VM has scratch volumes, and no other storage that its guest can change.
func WritesOnlyScratch(spec *blixardv1.VMSpec) bool {
	if len(spec.GetScratchVolumes()) == 0 || len(OwnDisks(spec)) > 0 {
		return false
	}

	isWritable := func(use bootspec.PathUse) bool { return !use.ReadOnly }
	hasDevices := len(spec.GetFlake().GetConfig().GetOtherStorage()) > 0
	return !hasDevices && !slices.ContainsFunc(bootspec.DataUses(spec, nil), isWritable)
}
