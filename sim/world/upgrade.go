package world

import (
	"fmt"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	"github.com/blixard/blixard/sim/seed/chance"
)

// NextClusterVersion is the cluster version of the simulated next release.
const NextClusterVersion = cluster.MaxClusterVersion + 1

// InstallBinary installs a binary, and restarts the daemon if there is one.
func (m *Machine) InstallBinary(version uint32) {
	m.MaxClusterVersion = version
	m.w.TraceText(m, fmt.Sprintf("binary supports cluster version %d", version))
	if m.Daemon != nil {
		m.StopDaemon(true)
		m.RestartDaemon(chance.Uniform(m.Rand, 100*time.Millisecond, 2*time.Second))
	}
}

// retryOutdatedBinary schedules another start of a daemon whose binary is below the cluster's version,
// as systemd would.
func (m *Machine) retryOutdatedBinary() {
	m.w.CountEvent("Behind")
	m.w.TraceText(m, "binary is older than the cluster: no daemon")
	if m.w.Phase == Healed { // healing misses a cluster version that only an unapplied entry has raised
		m.MaxClusterVersion = NextClusterVersion
	}
	m.RestartDaemon(chance.Uniform(m.Rand, 5*time.Second, 10*time.Second))
}

// UpgradeLagging upgrades the healed hosts whose program is below the cluster's version.
func (w *World) UpgradeLagging() {
	for _, m := range w.Machines {
		version := w.Newest.ClusterVersion()
		isLagging := m.IsMember && m.MaxClusterVersion < version
		if isLagging && !slices.Contains(w.StillBroken, m) {
			m.InstallBinary(version)
		}
	}
}
