package vmm

import (
	"slices"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm/bootspec"
)

// All data of a VM are in volumes, which only ReconcileVolumes deletes. So a host removes the directory of an
// incarnation that is not assigned to it, without asking the cluster.

// diskState tracks the problems of the VM's volumes on this host.
type diskState struct {
	missing     []string // Done.Missing of the newest start
	fullVolumes []string // see FullVolumes
	// awaitsMount is set if the newest start has lacked a file system. No guest has run, so the restart policy does not apply.
	awaitsMount bool
}

// mountRetry limits the backoff of a VM that waits for a file system, because no event announces the mount.
const mountRetry = 15 * second

// awaitMount repeats a start that has just failed, until its file system is there. A one-off must not begin unattended,
// long after its command has reported the failure.
func (u *Unit) awaitMount(now int64) {
	if u.Want.GetSpec().GetOneOff() {
		return
	}
	u.disks.awaitsMount = true
	u.retryAt = min(u.retryAt, now+mountRetry)
}

// ObserveVolumes reports whether the volumes that the newest start has missed are back. That ends the backoff, so the
// caller must then call Plan.
func (u *Unit) ObserveVolumes(inventory *logv1.VolumeInventory) bool {
	if len(u.disks.missing) == 0 {
		return false
	}

	for _, uid := range u.disks.missing {
		isBack := slices.ContainsFunc(inventory.Volumes, func(r *logv1.VolumeReport) bool {
			return r.Uid == uid && !r.Absent && r.Error == ""
		})
		if !isBack {
			return false
		}
	}

	u.disks.missing = nil
	u.resetBackoff()
	return true
}

// withVolumesOfSpec returns an assignment without the own volumes that only another of its specs has.
func withVolumesOfSpec(assignment *logv1.Assignment) *logv1.Assignment {
	isOfOtherSpec := func(config *logv1.VolumeConfig) bool {
		return config.Volume.GetOwner() != "" && !bootspec.HasOwnDisk(assignment.Spec, config.Disk)
	}
	if !slices.ContainsFunc(assignment.Volumes, isOfOtherSpec) {
		return assignment
	}

	started := logv1.Shallow(assignment)
	started.Volumes = slices.DeleteFunc(slices.Clone(assignment.Volumes), isOfOtherSpec)
	return started
}
