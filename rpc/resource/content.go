package resource

import (
	"math"

	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
)

// Fullness is how much of a file system is used, from 0 to 100. The figures are rounded up, as those of df(1) are.
type Fullness struct {
	SpacePercent, InodePercent int
}

// FullnessOf returns the figures of the fullest file system of a volume, for its space and for its inodes. The content may be nil.
func FullnessOf(content *blixardv1.VolumeContent) (fullest Fullness) {
	for _, system := range content.GetFileSystems() {
		fullest.SpacePercent = max(fullest.SpacePercent, usedPercent(system.UsedBytes, system.AvailableBytes))
		fullest.InodePercent = max(fullest.InodePercent, usedPercent(system.UsedInodes, system.AvailableInodes))
	}
	return fullest
}

func usedPercent(used, available uint64) int {
	if used == 0 {
		return 0
	}
	return int(math.Ceil(100 * float64(used) / (float64(used) + float64(available))))
}

// IsDamaged reports whether a file system of a volume is known to be damaged. The content may be nil.
func IsDamaged(content *blixardv1.VolumeContent) bool {
	for _, system := range content.GetFileSystems() {
		if system.Damaged {
			return true
		}
	}
	return false
}
