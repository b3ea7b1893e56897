package vmspec

import (
	"path"
	"slices"

	"github.com/blixard/blixard/core/text"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// checkNixCopies checks that the disks of a VM that Nix builds can have copies. checkTies has checked its shares.
func checkNixCopies(s *blixardv1.VMSpec) *logv1.Error {
	const field = "spec.copies"
	config := s.GetFlake().GetConfig()
	for i, v := range config.GetVolumes() {
		if !bootspec.IsPlainImage(config, i) {
			return text.Invalid(field, text.CopiesOfImageName, v.GetImage())
		}
	}

	disks := OwnDisks(s)
	other := slices.Concat(config.GetOtherStorage(), config.GetPciDevices())
	isTooLarge := func(d OwnDisk) bool { return d.SizeMiB > MaxReplicatedMiB }
	switch {
	case slices.ContainsFunc(disks, isTooLarge):
		return text.Invalid(field, text.CopiesTooLarge)
	case len(other) > 0:
		return text.Invalid(field, text.CopiesOfOtherStorage, other[0])
	case len(disks) > maxVolumes:
		return text.Invalid(field, text.TooMany, len(disks), maxVolumes)
	case bootspec.HasDirectory(s):
		return text.Invalid(field, text.CopiesNeedConfig)
	case s.GetFlake() != nil && len(disks) == 0:
		return text.Invalid(field, text.CopiesNeedVolume)
	}

	// With copies, an image is a mount point, which can't be deleted, renamed or truncated.
	if image := DiskReplacedByPreStart(s); image != "" {
		return text.Invalid(field, text.CopiesOfReplacedImage, image)
	}
	return nil
}

// otherNixStorage returns the shares, images and devices of a VM that Nix builds which are neither volumes nor in the Nix store.
func otherNixStorage(spec *blixardv1.VMSpec) []string {
	if spec.GetNixos() != nil {
		return bootspec.HostPaths(spec)
	}
	config := spec.GetFlake().GetConfig()
	return slices.Concat(bootspec.MountSources(config), config.GetOtherStorage(), config.GetPciDevices())
}

// NeedsDiskFiles reports whether the host of a VM must show replicated volumes as files, whatever the hypervisor is.
func NeedsDiskFiles(spec *blixardv1.VMSpec) bool {
	return NixBuilt(spec) && spec.Copies > 1 && len(OwnDisks(spec)) > 0
}

// whyNoNixSnapshot returns the storage of a VM that Nix builds which a snapshot would lack, or "".
func whyNoNixSnapshot(spec *blixardv1.VMSpec) string {
	other := otherNixStorage(spec)
	switch {
	case len(spec.AttachedShares()) > 0:
		return text.ShareSnapshots.With()
	case len(other) > 0:
		return text.SnapshotOfOtherStorage.With(other[0])
	case bootspec.HasDirectory(spec):
		return text.SnapshotOfDirectory.With()
	}
	return ""
}

// MayKeepInDirectory reports whether the runner of a flake may look for an image in its directory volume.
func MayKeepInDirectory(spec *blixardv1.VMSpec, image string) bool {
	if spec.GetFlake() == nil || bootspec.HasOwnDisk(spec, image) || bootspec.IsScratch(spec, image) {
		return false
	}
	config := spec.GetFlake().Config
	if config == nil {
		return true
	}

	isImage := func(name string) bool { return path.Clean(name) == image }
	hasOtherName := slices.ContainsFunc(config.Volumes, func(v *blixardv1.MicrovmVolume) bool { return isImage(v.GetImage()) })
	return hasOtherName || slices.ContainsFunc(config.OtherStorage, isImage)
}
