package client

import (
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// drawRepairOp draws the verification, the repair or the recovery of a replicated volume, or returns nil if none exists.
// The user mostly does what 'vm explain' would suggest, but can't tell which copy is the good one.
func (c *client) drawRepairOp() proto.Message {
	r := c.choice
	volumes := world.SortedValues(c.w.Newest.Volumes)
	volumes = slices.DeleteFunc(volumes, func(v *logv1.ClusterVolume) bool { return v.Replication == nil })
	if len(volumes) == 0 {
		return nil
	}

	isHealthy := func(v *logv1.ClusterVolume) bool { return !isLost(v) && !needsRepair(v) }
	troubled := slices.DeleteFunc(slices.Clone(volumes), isHealthy)
	if len(troubled) > 0 && r.IntN(2) == 0 {
		volumes = troubled
	}
	volume := chance.Pick(r, volumes...)

	hosts := []uint64{volume.NodeId}
	for _, other := range volume.Copies {
		hosts = append(hosts, other.NodeId)
	}
	from := c.w.Newest.Nodes[chance.Pick(r, hosts...)].GetName()

	// A mistaken user repairs exactly the volumes that don't need it.
	isMistaken := r.IntN(8) == 0
	switch {
	case isLost(volume) && !isMistaken:
		return &logv1.RecoverVolumeOp{Name: volume.Name, From: from}
	case needsRepair(volume) != isMistaken:
		return &logv1.RepairVolumeOp{Name: volume.Name, From: from}
	}
	return &logv1.VerifyVolumeOp{Name: volume.Name}
}

// SetVerifyInterval changes that setting, and waits for the result. A healed cluster may need some attempts to elect a leader.
func (p *Pool) SetVerifyInterval(interval time.Duration) {
	ms := uint32(interval.Milliseconds())
	for range 20 {
		if p.w.IsOver() || p.w.Newest.Meta.GetSettings().GetVerifyIntervalMs() == ms {
			return
		}
		p.Do(&Operation{Verb: SetSettings, Settings: &logv1.Settings{VerifyIntervalMs: ms}})
	}
}

func isLost(v *logv1.ClusterVolume) bool {
	return v.Status.GetPhase() == logv1.VolumePhase_VOLUME_PHASE_LOST
}

func needsRepair(v *logv1.ClusterVolume) bool {
	return slices.ContainsFunc(v.Copies, func(c *logv1.VolumeCopy) bool {
		isWriterUnreadable := c.GetMirror().GetCondition() == logv1.CopyCondition_COPY_CONDITION_WRITER_UNREADABLE
		return len(c.GetMirror().GetDifferences()) > 0 || isWriterUnreadable
	})
}
