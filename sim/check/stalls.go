package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
)

// stallsChecker checks that a guest whose disk hangs or is full is killed only for a host whose disk has worked since
// then. The checker looks at the machines, and not at what they have reported.
type stallsChecker struct {
	faultSince map[string]int64 // by the uid of a volume: when its present fault was recorded
}

// LeavesForBetterDisk is the promise about a VM with copies on a stalled disk.
const LeavesForBetterDisk = "a VM leaves a stalled disk only for a better one"

func (ck *stallsChecker) subscribe(w *env) {
	w.onGap(func(*cluster.State) { ck.faultSince = map[string]int64{} })
	w.onEntry(ck.onEntry)
}

func (ck *stallsChecker) onEntry(w *env, latest *newest.State) {
	for _, change := range latest.ChangedVolumes {
		if change.New.GetStatus().GetFault() != change.Old.GetStatus().GetFault() {
			ck.faultSince[change.New.GetUid()] = w.Now
		}
	}

	for _, change := range latest.ChangedVMs {
		if !change.New.GetPlacement().GetAbandoned() || change.Old.GetPlacement().GetAbandoned() {
			continue
		}

		w.checks["undisturbed"]++
		for _, volume := range latest.VolumesOf(change.New) {
			isBetter := func(host uint64) bool { return ck.hasBeenBetter(w, volume, host) }
			if !slices.ContainsFunc(change.New.CopyNodes, isBetter) {
				w.FailRun(LeavesForBetterDisk, "index %d: %s is killed because of %v, and the disks of the hosts %v have been no better since then",
					latest.Index, change.Name, volume.Status.Fault, change.New.CopyNodes)
			}
		}
	}
}

// hasBeenBetter reports whether a host could have served a volume at some time since its fault was recorded.
func (ck *stallsChecker) hasBeenBetter(w *env, volume *logv1.ClusterVolume, host uint64) bool {
	machine := w.ByID(host)
	if machine == nil {
		return true
	}

	hasAlwaysHung := machine.IsDiskHung() && machine.DiskHungSince <= ck.faultSince[volume.Uid]
	wasAlwaysFull := machine.IsDiskFull() && machine.DiskFullSince <= ck.faultSince[volume.Uid]
	switch volume.Status.GetFault() {
	case logv1.FileFault_FILE_FAULT_HUNG:
		return !hasAlwaysHung
	case logv1.FileFault_FILE_FAULT_FULL:
		return !hasAlwaysHung && !wasAlwaysFull
	}
	return true
}
