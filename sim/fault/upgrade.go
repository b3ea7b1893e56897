package fault

import (
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/client"
	"github.com/blixard/blixard/sim/seed/chance"
	"github.com/blixard/blixard/sim/world"
)

// A machine runs this release, or a simulated next release that supports one more cluster version. Both behave
// the same.

// Upgrade restarts a daemon with the next release or, if Newer is 0, with this one. A binary below
// the cluster's version doesn't start until it is upgraded again.
type Upgrade struct {
	Node  world.Number
	Newer int
}

func (Upgrade) draw(d drawer) Fault { return Upgrade{d.drawNode(), chance.Pick(d.Rand, 0, 0, 1)} }

func (f Upgrade) inject(w *target) bool {
	m := w.MachineAt(f.Node)
	if m == nil || m.MaxClusterVersion == cluster.MaxClusterVersion+uint32(f.Newer) {
		return false
	}
	m.InstallBinary(cluster.MaxClusterVersion + uint32(f.Newer))
	return true
}

// Rolling upgrades all machines except Skip, one after another. With n0, it skips none. An operator then asks for
// the next cluster version, which the cluster must refuse while a member lags.
type Rolling struct {
	Skip world.Number
	For  time.Duration
}

func (Rolling) draw(d drawer) Fault {
	// Half of the draws are below 1, and skip no machine.
	skip := d.IntN(2*d.machines) - d.machines + 1
	return Rolling{world.Number(max(0, skip)), d.drawDuration() / 2}
}

func (f Rolling) inject(w *target) bool {
	if w.Newest.ClusterVersion() >= world.NextClusterVersion {
		return false
	}

	for i, m := range w.Machines {
		if m.Number() == f.Skip {
			continue
		}
		delay := int64(f.For) * int64(i) / int64(len(w.Machines))
		m.RunLater(delay, func() {
			if w.Phase == world.Safety && m.MaxClusterVersion < world.NextClusterVersion {
				m.InstallBinary(world.NextClusterVersion)
			}
		})
	}

	// The last daemon needs a moment to restart and to report its version.
	w.Machines[0].RunLater(int64(f.For+3*time.Second), func() { requestNextClusterVersion(w) })
	return true
}

func requestNextClusterVersion(w *target) {
	if w.Phase != world.Safety {
		return
	}
	operator := w.clients.Operator(w.Machines[0])
	operator.StartTask(func() {
		raise := &client.Operation{Verb: client.SetSettings, Settings: &logv1.Settings{ClusterVersion: world.NextClusterVersion}}
		operator.RunOp(raise, func(*client.Operation) { operator.EndTask() })
	})
}
