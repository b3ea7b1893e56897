package blixardv1

import (
	"slices"
	"strings"
)

// OuterShare returns the share whose import would include the share with this source, or nil. The evaluation leaves a
// share without an obstacle only if all that is inside of it can be part of its volume.
func (x *MicrovmConfig) OuterShare(source string) *MicrovmMount {
	for _, mount := range x.GetMounts() {
		isImportable := !mount.GetReadOnly() && mount.GetObstacle() == ImportObstacle_IMPORT_OBSTACLE_UNSPECIFIED
		if isImportable && mount.IsShare() && strings.HasPrefix(source, mount.GetSource()+"/") {
			return mount
		}
	}
	return nil
}

// VolumeFrom returns the volume that has replaced a share or an image, also as a part of an outer share, or nil.
func (x *MicrovmConfig) VolumeFrom(source string) *MicrovmVolume {
	hasSource := func(mount *MicrovmMount) bool { return mount != nil && mount.Source == source }
	for _, volume := range x.GetVolumes() {
		if hasSource(volume.GetOrigin()) || slices.ContainsFunc(volume.GetInnerShares(), hasSource) {
			return volume
		}
	}
	return nil
}
