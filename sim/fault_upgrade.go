package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
)

// A machine runs this release, or a simulated next release that supports one more level. Both behave
// the same. A planted bug simulates a release that uses its new behaviour too early.

func init() { registerFaults(Upgrade{}, Rolling{}) }

const nextLevel = cluster.Level + 1

// Upgrade restarts a daemon with the next release or, if Newer is 0, with this one. A binary below
// the cluster's level doesn't start until it is upgraded again.
type Upgrade struct {
	Node  N
	Newer int
}

func (Upgrade) drawRandom(d dice) Fault { return Upgrade{d.drawNode(), pickOne(d.Rand, 0, 0, 1)} }

func (f Upgrade) injectInto(w *World) bool {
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

func (f Rolling) injectInto(w *World) bool {
	if w.judges.levels.level >= nextLevel {
		return false
	}
	for i, m := range w.machines {
		if m.N() == f.Skip {
			continue
		}
		at := w.now + int64(f.For)*int64(i)/int64(len(w.machines))
		w.push(event{at: at, kind: evChore, m: m, ref: func() {
			if w.phase == safety && m.level < nextLevel {
				m.installBinary(nextLevel)
			}
		}})
	}
	return true
}

// installBinary installs a binary, and restarts the daemon if there is one.
func (m *Machine) installBinary(level uint32) {
	m.level = level
	m.w.traceText(m, fmt.Sprintf("binary knows level %d", level))
	if m.daemon != nil {
		m.stopDaemon(true)
		m.restartDaemon(uniformDelay(m.rand, 100*time.Millisecond, 2*time.Second))
	}
}

// retryOutdatedBinary schedules another start of a daemon whose binary is below the cluster's level,
// as systemd would.
func (m *Machine) retryOutdatedBinary() {
	m.w.countEvent("Behind")
	m.w.traceText(m, "binary is older than the cluster: no daemon")
	if m.w.phase == healed { // healing misses a level that only an unapplied entry has raised
		m.level = nextLevel
	}
	m.restartDaemon(uniformDelay(m.rand, 5*time.Second, 10*time.Second))
}

// upgradeLagging upgrades the healed hosts whose program is below the cluster's level.
func (w *World) upgradeLagging() {
	for _, m := range w.machines {
		if level := w.judges.levels.level; m.member && m.level < level && !slices.Contains(w.stillBroken, m) {
			m.installBinary(level)
		}
	}
}
