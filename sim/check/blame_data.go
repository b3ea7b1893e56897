package check

import (
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/sim/world/newest"
)

// dataLosses checks that the cluster reports data as lost only if its host has not had it. Such a report makes an
// operator give up data, by 'volume recover' or --new-disks.
type dataLosses struct {
	w      *world.World
	absent map[string]bool // uids of the volumes that a fault has taken, also for a while
}

// newDataLosses returns the checker of a new world.
func newDataLosses(w *world.World) *dataLosses {
	l := &dataLosses{w: w, absent: map[string]bool{}}
	world.Observe(w, func(e world.VolumeVanished) { l.absent[e.UID] = true })
	world.Observe(w, func(e mirrors.Shrinking) { l.absent[e.Volume.UID] = true })
	world.Observe(w, func(e mirrors.GoingBack) { l.absent[e.Volume.UID] = true })
	return l
}

// checkEntry checks the volumes that the newest entry reports as lost.
func (l *dataLosses) checkEntry(before newest.Records, changes []cluster.Change) {
	for _, change := range changes {
		volume, _ := change.Record.(*logv1.ClusterVolume)
		if volume.GetStatus().GetPhase() != logv1.VolumePhase_VOLUME_PHASE_LOST {
			continue
		}

		// A copy that is promoted or found may be lost before it was ever ready.
		oldPhase := before.Volume(volume.Name).GetStatus().GetPhase()
		isNewWithoutCopies := volume.Replication == nil && oldPhase != volume.Status.Phase
		isChange := oldPhase == logv1.VolumePhase_VOLUME_PHASE_READY || isNewWithoutCopies
		machine := l.hostOf(volume.NodeId, volume.Uid)
		if !isChange || machine == nil {
			continue
		}

		if file := machine.Volumes[volume.Uid]; isCompleteCopy(file) && file.CopyID == volume.CopyId {
			l.w.FailRun(NotBlamed, "index %d: the volume %s is shown as lost, and %s has always had it",
				change.Index, volume.Name, machine.Name)
		}
	}
}

// isCompleteCopy reports whether a file exists and has the data of its volume. A copy that is only partly caught up
// does not (docs/spec/copies.md).
func isCompleteCopy(file *world.Volume) bool {
	if file == nil || file.Arriving {
		return false
	}
	return file.Blocks == nil || !file.Blocks.Label.GetPartial()
}

// hostOf returns the machine of a member, or nil if a fault has taken the file with a uid.
func (l *dataLosses) hostOf(node uint64, uid string) *world.Machine {
	if n := l.w.Newest.Nodes[node]; n == nil || n.Lost || l.absent[uid] {
		return nil
	}
	return l.w.LiveHost(node)
}
