package alert

import (
	"fmt"
	"iter"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/record"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	blixardv1 "github.com/blixard/blixard/proto/blixard/v1"
	"github.com/blixard/blixard/rpc/condition"
	"github.com/blixard/blixard/rpc/resource"
	"github.com/blixard/blixard/vmm/bootspec"
)

// fullPercent is the use of space or inodes from which a volume has an alert.
const fullPercent = 90

// OfVolumes returns the alerts about the file systems of volumes, and of the disks of VMs.
func OfVolumes(view *cluster.State, report condition.Report) (alerts []*blixardv1.Alert) {
	for volume, content := range MeasuredVolumes(view, report) {
		name := view.ShownVolumeName(volume)
		noun := "the volume " + name
		if volume.Owner != "" {
			noun = "the disk " + name
		}

		if resource.IsDamaged(content) {
			alerts = append(alerts, &blixardv1.Alert{
				Type:    volumeDamaged,
				Subject: "volume/" + name,
				Message: "the file system of " + noun + " is damaged",
				Advice:  "stop its VM, and run 'blixard volume check " + name + "'",
			})
		}

		problem := describeFullness(resource.FullnessOf(content))
		if problem != "" && IsWritten(view, volume) {
			alerts = append(alerts, &blixardv1.Alert{
				Type:    volumeFull,
				Subject: "volume/" + name,
				Message: noun + " " + problem,
				Advice:  "delete files, or " + adviseOnGrowth(view, volume),
			})
		}
	}
	return alerts
}

// MeasuredVolumes yields the volumes of a report with their content, except those that exist only for a check or a restore.
func MeasuredVolumes(view *cluster.State, report condition.Report) iter.Seq2[*logv1.ClusterVolume, *blixardv1.VolumeContent] {
	return func(yield func(*logv1.ClusterVolume, *blixardv1.VolumeContent) bool) {
		isTemporary := temporaryUIDs(view)
		for volume := range view.Volumes {
			content := report.Volumes[volume.Uid]
			isInService := volume.IsCreated() && !volume.IsStaged() && !volume.IsReplaced()
			endsWithSession := isTemporary[volume.Uid] || isTemporary[volume.Owner]
			if content == nil || !isInService || endsWithSession {
				continue
			}
			if !yield(volume, content) {
				return
			}
		}
	}
}

// temporaryUIDs returns the VMs and volumes that end with a session, such as those of 'backup verify'. Their command
// reports their problems.
func temporaryUIDs(view *cluster.State) map[string]bool {
	uids := map[string]bool{}
	for session := range view.Sessions {
		for _, item := range session.Items {
			uids[item.Uid] = true
		}
	}
	delete(uids, "")
	return uids
}

// IsWritten reports whether a started VM can write to a volume. A full archive that is only read is not a problem.
func IsWritten(view *cluster.State, volume *logv1.ClusterVolume) bool {
	for vm, readOnly := range view.VolumeUses(volume.Uid) {
		if vm.Run && !readOnly && !record.HasFinished(vm) {
			return true
		}
	}
	return false
}

// describeFullness returns the rest of a sentence about a volume, or "" if it has enough room.
func describeFullness(fullness resource.Fullness) string {
	switch {
	case max(fullness.SpacePercent, fullness.InodePercent) < fullPercent:
		return ""
	case fullness.InodePercent > fullness.SpacePercent:
		return fmt.Sprintf("has used %d%% of its inodes, which limit the number of files", fullness.InodePercent)
	}
	return fmt.Sprintf("is %d%% full", fullness.SpacePercent)
}

func adviseOnGrowth(view *cluster.State, volume *logv1.ClusterVolume) string {
	owner := view.VMByUID(volume.Owner)
	switch {
	case owner == nil:
		return "run 'blixard volume update " + volume.Name + " --size SIZE' and restart its VM"
	case volume.Disk == bootspec.WritableLayerDisk:
		return "keep them in a volume; 'blixard vm update " + owner.Name + " --size SIZE' enlarges the disk"
	}
	return "enlarge the disk in the spec or the flake of " + owner.Name + ", and restart that VM"
}
