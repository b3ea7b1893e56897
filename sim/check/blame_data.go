package check

import (
	"slices"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/core/vmspec"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
	"github.com/blixard/blixard/sim/world/mirrors"
	"github.com/blixard/blixard/sim/world/newest"
)

// dataLosses checks that the cluster reports data as lost only if its host has not had it. Such a report makes an
// operator give up data, by 'volume recover' or --new-disks.
type dataLosses struct {
	w      *world.World
	absent map[string]bool // uids of the disks and volumes that a fault has taken, also for a while
}

// newDataLosses returns the checker of a new world.
func newDataLosses(w *world.World) *dataLosses {
	l := &dataLosses{w, map[string]bool{}}
	world.Observe(w, func(e world.VolumeVanished) { l.absent[e.UID] = true })
	world.Observe(w, func(e mirrors.Shrinking) { l.absent[e.Volume.UID] = true })
	world.Observe(w, func(e mirrors.GoingBack) { l.absent[e.Volume.UID] = true })
	world.Observe(w, func(e world.DisksVanishing) {
		for _, d := range e.Disks {
			l.absent[d.UID] = true
		}
	})
	return l
}

// checkEntry checks the disks and volumes that the newest entry reports as lost.
func (l *dataLosses) checkEntry(before newest.Records, changes []cluster.Change) {
	const lost = logv1.VolumePhase_VOLUME_PHASE_LOST
	w := l.w
	for _, c := range changes {
		switch is := c.Record.(type) {
		case *logv1.ClusterVolume:
			if is.Status.GetPhase() != lost || before.Volume(is.Name).GetStatus().GetPhase() != logv1.VolumePhase_VOLUME_PHASE_READY {
				continue
			}
			if m := l.hostOf(is.NodeId, is.Uid); m != nil && isCompleteCopy(m.Volumes[is.Uid]) && m.Volumes[is.Uid].Copy == is.Copy {
				w.FailRun(NotBlamed, "index %d: the volume %s is shown as lost, and %s has always had it", c.Index, is.Name, m.Name)
			}
		case *logv1.VM:
			for _, d := range is.Disks {
				if d.Missing == "" || !slices.Contains(vmspec.OwnDisks(is.Spec), d.Name) { // a live move orphans the disks of earlier specs
					continue
				}
				wasThere := func(o *logv1.VMDisk) bool { return o.Uid == d.Uid && o.Missing == "" }
				if m := l.hostOf(d.NodeId, d.Uid); m.HasDisk(is.Uid, d) && slices.ContainsFunc(before.VM(is.Name).GetDisks(), wasThere) {
					w.FailRun(NotBlamed, "index %d: the disk %s of %s is shown as missing, and %s has always had it", c.Index, d.Name, is.Name, m.Name)
				}
			}
		}
	}
}

// isCompleteCopy reports whether a file exists and has the data of its volume. A copy that is only partly caught up does not (docs/copies.md).
func isCompleteCopy(v *world.Volume) bool {
	return v != nil && !v.Arriving && (v.Blocks == nil || !v.Blocks.Label.GetPartial())
}

// hostOf returns the machine of a member, or nil if a fault has taken the file with a uid.
func (l *dataLosses) hostOf(node uint64, uid string) *world.Machine {
	if n := l.w.Newest.Nodes[node]; n == nil || n.Lost || l.absent[uid] {
		return nil
	}
	return l.w.LiveHost(node)
}
