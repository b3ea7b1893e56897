package bootspec

import (
	"path"
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Imports returns the volumes of a flake that have replaced a share or an image of the host.
func Imports(spec *blixardv1.VMSpec) (list []*blixardv1.MicrovmVolume) {
	for _, volume := range spec.GetFlake().GetConfig().GetVolumes() {
		if volume.GetOrigin() != nil {
			list = append(list, volume)
		}
	}
	return list
}

// DeclaredImages returns the volumes that a flake declares itself.
func DeclaredImages(spec *blixardv1.VMSpec) (images []string) {
	for _, volume := range spec.GetFlake().GetConfig().GetVolumes() {
		if volume.GetOrigin() == nil {
			images = append(images, path.Clean(volume.GetImage()))
		}
	}
	return images
}

// ImportOf returns the element of Imports for a disk, or nil.
func ImportOf(spec *blixardv1.VMSpec, disk string) *blixardv1.MicrovmVolume {
	for _, volume := range Imports(spec) {
		if volume.Image == disk {
			return volume
		}
	}
	return nil
}

// OriginOf returns the share or the image that a disk of a spec has replaced, or nil.
func OriginOf(spec *blixardv1.VMSpec, disk string) *blixardv1.MicrovmMount {
	return ImportOf(spec, disk).GetOrigin()
}

// InnerSources returns the sources of the shares inside of the origin of a volume, which may be nil.
func InnerSources(volume *blixardv1.MicrovmVolume) (sources []string) {
	for _, inner := range volume.GetInnerShares() {
		sources = append(sources, inner.GetSource())
	}
	return sources
}

// DataUses returns the shares and images that a VM uses in place. Unlike PathUses, it has no credentials, and also the
// shares with a relative path and the extra drives of the hypervisor. runner is the build of the spec, or nil.
func DataUses(spec *blixardv1.VMSpec, runner *logv1.Runner) []PathUse {
	uses := slices.DeleteFunc(PathUses(spec, runner.GetHostShares()), func(use PathUse) bool { return use.Kind == CredentialPath })
	for _, mount := range spec.GetFlake().GetConfig().GetMounts() {
		if !path.IsAbs(mount.GetSource()) {
			uses = append(uses, PathUse{Path: mount.GetSource(), ReadOnly: mount.GetReadOnly()})
		}
	}
	for _, drive := range spec.GetFlake().GetConfig().GetOtherStorage() {
		if IsDataPath(drive) {
			uses = append(uses, PathUse{Path: drive, Kind: ImagePath})
		}
	}

	for i := range uses {
		uses[i].Path = path.Clean(uses[i].Path)
	}
	return uses
}

// HasPath reports whether one of uses has exactly this path.
func HasPath(uses []PathUse, name string) bool {
	return slices.ContainsFunc(uses, func(use PathUse) bool { return use.Path == name })
}

// WritesPath is like HasPath, but leaves out the read-only uses.
func WritesPath(uses []PathUse, name string) bool {
	return slices.ContainsFunc(uses, func(use PathUse) bool { return use.Path == name && !use.ReadOnly })
}
