package daemon

import (
	"strconv"
	"strings"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/rpc/alert"
	"github.com/blixard/blixard/rpc/condition"
	"github.com/blixard/blixard/rpc/resource"
)

var (
	descVMProblem = newDesc("vm_problem", "1 for each VM or container with an alert of the type VMDown, VMUnhealthy or VMDegraded, however new.", "vm", "type")

	descVolumeUsed      = newDesc("volume_used_bytes", "Space that files use in an ext4 file system of a volume, or of a disk of a VM.", "volume", "partition")
	descVolumeAvailable = newDesc("volume_available_bytes", "Space that files can still get in such a file system.", "volume", "partition")
	descInodesUsed      = newDesc("volume_used_inodes", "Files and directories in such a file system.", "volume", "partition")
	descInodesAvailable = newDesc("volume_available_inodes", "Files and directories that can still be created in such a file system.", "volume", "partition")
	descVolumeDamaged   = newDesc("volume_damaged", "1 if an ext4 file system of a volume, or of a disk of a VM, is known to be damaged.", "volume")
	descVolumeWritten   = newDesc("volume_has_writer", "1 if a started VM can write to a volume or a disk.", "volume")

	descTokenExpiry  = newDesc("token_expiry_timestamp_seconds", "When an API token expires. Tokens of less than a day are not listed.", "token")
	descTokenWarning = newDesc("token_warning_timestamp_seconds", "When the alert about the end of such a token begins.", "token")
)

// collectHealth reports the VMs that don't work, the file systems and the tokens.
func collectHealth(view *cluster.State, report condition.Report, gauge gaugeFunc) {
	for _, problem := range alert.OfVMs(view, time.Now()) {
		gauge(descVMProblem, 1, strings.TrimPrefix(problem.Subject, "vm/"), problem.Type)
	}

	for volume, content := range alert.MeasuredVolumes(view, report) {
		name := view.ShownVolumeName(volume)
		gauge(descVolumeDamaged, oneIf(resource.IsDamaged(content)), name)
		gauge(descVolumeWritten, oneIf(alert.IsWritten(view, volume)), name)

		for _, system := range content.FileSystems {
			partition := strconv.Itoa(int(system.Partition))
			gauge(descVolumeUsed, float64(system.UsedBytes), name, partition)
			gauge(descVolumeAvailable, float64(system.AvailableBytes), name, partition)
			gauge(descInodesUsed, float64(system.UsedInodes), name, partition)
			gauge(descInodesAvailable, float64(system.AvailableInodes), name, partition)
		}
	}

	for _, token := range view.Tokens() {
		if warnAt, isWatched := alert.TokenWarningTime(token); isWatched {
			gauge(descTokenExpiry, float64(token.ExpireTime.GetSeconds()), token.Name)
			gauge(descTokenWarning, float64(warnAt.Unix()), token.Name)
		}
	}
}
