package sim

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
)

const nextLevel = cluster.Level + 1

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
		if level := w.newest.level(); m.member && m.level < level && !slices.Contains(w.stillBroken, m) {
			m.installBinary(level)
		}
	}
}
