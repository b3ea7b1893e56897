package client

import (
	"time"

	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world"
)

// populateVolumes does the work of the server that populates volumes from their backups, until the generation ends or no volume can
// need that any more. The state chooses the volume and its host. While faults last, the repository fails at times.
func (p *Pool) populateVolumes() {
	const pause = int64(500 * time.Millisecond)
	generation := p.w.Generation

	var step func()
	step = func() {
		state := p.w.View()
		isDone := state != nil && !state.IsBeingRestored()
		if isDone || p.w.Generation != generation {
			return
		}

		p.w.RunLater(pause, step)
		if state == nil || p.restorer.op != nil {
			return
		}
		for volume := range state.VolumesToPopulate {
			if p.continuePopulating(volume) {
				return
			}
		}
	}
	p.w.RunLater(pause, step)
}

// continuePopulating takes the next step for a volume, and reports whether the later volumes must wait.
func (p *Pool) continuePopulating(volume *logv1.ClusterVolume) bool {
	random := p.restorer.choice
	if p.w.Phase != world.Healed && random.IntN(4) == 0 {
		p.restorer.beginOp(NewOperation(&logv1.PopulateVolumeOp{Uid: volume.Uid, Error: "the repository does not respond"}), nil)
		return true
	}
	if volume.NodeId == 0 {
		p.restorer.beginOp(NewOperation(&logv1.PopulateVolumeOp{Uid: volume.Uid, Percent: random.Uint32N(100)}), nil)
		return true
	}

	host := p.w.LiveHost(volume.NodeId)
	if host == nil || host.Daemon == nil {
		return false
	}
	host.Daemon.PopulateVolume(volume.Uid)
	return true
}
