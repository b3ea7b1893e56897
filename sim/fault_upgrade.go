package sim

import (
	"time"

	"github.com/blixard/blixard/core/cluster"
)

// A machine runs this release, or a simulated next release that supports one more level. Both behave
// the same. A planted bug simulates a release that uses its new behaviour too early.

// Upgrade restarts a daemon with the next release or, if Newer is 0, with this one. A binary below
// the cluster's level doesn't start until it is upgraded again.
type Upgrade struct {
	Node  N
	Newer int
}

func (Upgrade) drawRandom(d dice) Fault { return Upgrade{d.drawNode(), pickOne(d.Rand, 0, 0, 1)} }

func (f Upgrade) injectInto(w *target) bool {
	m := w.machineAt(f.Node)
	if m == nil || m.level == cluster.Level+uint32(f.Newer) {
		return false
	}
	m.installBinary(cluster.Level + uint32(f.Newer))
	return true
}

// Rolling upgrades all machines except Skip, one after another. With n0, it skips none. The
// cluster's level doesn't rise while a member lags.
type Rolling struct {
	Skip N
	For  time.Duration
}

func (Rolling) drawRandom(d dice) Fault {
	return Rolling{N(max(0, d.IntN(2*d.machines)-d.machines+1)), d.drawDuration() / 2}
}

func (f Rolling) injectInto(w *target) bool {
	if w.newest.level() >= nextLevel {
		return false
	}
	for i, m := range w.machines {
		if m.N() == f.Skip {
			continue
		}
		delay := int64(f.For) * int64(i) / int64(len(w.machines))
		m.runLater(delay, func() {
			if w.phase == safety && m.level < nextLevel {
				m.installBinary(nextLevel)
			}
		})
	}
	return true
}
