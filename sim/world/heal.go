package world

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/exemption"
)

// activeFault is an active fault, with the function that undoes it.
type activeFault struct {
	name string
	undo func()
}

// BeginFault registers an active fault. undo is called after d, or when the world is healed.
func (w *World) BeginFault(name string, d time.Duration, undo func()) {
	fault := &activeFault{name, undo}
	w.activeFaults[fault] = w.queue.Pushed()
	w.push(queued{at: w.Now + int64(d), kind: evFaultEnd, ref: fault})
}

func (w *World) endFault(fault *activeFault) {
	if _, ok := w.activeFaults[fault]; !ok {
		return
	}

	delete(w.activeFaults, fault)
	w.TraceText(nil, fault.name+" ends")
	fault.undo()
}

// faultsByAge returns the active faults, the oldest first.
func (w *World) faultsByAge() []*activeFault {
	return slices.SortedFunc(maps.Keys(w.activeFaults), func(a, b *activeFault) int {
		return cmp.Compare(w.activeFaults[a], w.activeFaults[b])
	})
}

// EndFaultsNamed ends the active faults with a name before their time.
func (w *World) EndFaultsNamed(name string) {
	for _, fault := range w.faultsByAge() {
		if fault.name == name {
			w.endFault(fault)
		}
	}
}

// EndFaults ends every fault, and starts all machines and daemons. what is the line for the trace.
func (w *World) EndFaults(what string) {
	w.Phase = Healed
	w.HealedAt = w.Now
	w.TraceText(nil, what)

	for _, fault := range w.faultsByAge() {
		w.endFault(fault)
	}
	clear(w.Net.Clog)

	for _, m := range w.Machines {
		if version := w.Newest.ClusterVersion(); m.MaxClusterVersion < version {
			m.InstallBinary(version)
		}

		m.Disk.StalledUntil = 0
		m.Disk.Broken = false
		m.Disk.Full = false
		m.Disk.Slow = 0

		if m.AsleepUntil > w.Now { // wake up now, with the deferred events
			w.queue.moveEvents(m, m.AsleepUntil, w.Now)
			m.AsleepUntil = w.Now
		}
		m.stopFaultyBuild()
		m.PowerOn()
		if m.Daemon == nil {
			m.RestartDaemon(int64(time.Second))
		}
	}
}

// RejoinStranded runs `cluster rejoin` on each healed host whose stored servers have all been removed and wiped.
// A host accepts no other server by itself (docs/spec/security.md).
func (w *World) RejoinStranded() {
	for _, m := range w.Machines {
		if !w.Excuses(exemption.StrandedHost, w.isStranded(m)) {
			continue
		}

		m.StopDaemon(true)
		if err := m.JoinCluster(w.Newest.Nodes[m.ID], w.ServerList()); err != nil {
			w.FailRun("a node can rejoin", "%s: %v", m.Name, err)
		}
		w.CountEvent("StrandedRejoined")
	}
}

// isStranded reports whether a machine is a healed host of the cluster, and none of its stored servers exists.
func (w *World) isStranded(m *Machine) bool {
	node := w.Newest.Nodes[m.ID]
	isMember := node != nil && !node.Lost && m.Generation == w.Generation
	if !isMember || cluster.IsServer(node) || m.Server {
		return false
	}
	if m.Daemon == nil || slices.Contains(w.StillBroken, m) {
		return false
	}

	exists := func(server *logv1.Node) bool { return w.Newest.Nodes[server.Id] != nil || w.ByID(server.Id) != nil }
	return !slices.ContainsFunc(m.Daemon.Node.Status().Servers, exists)
}

// RecordPause records when a machine's pause ends. Pauses of several kinds may overlap.
func (w *World) RecordPause(m *Machine, at int64) {
	w.unpaused[m.Index] = max(w.unpaused[m.Index], at)
}

// PausedSince reports whether a machine's daemon was paused at or after a time.
func (w *World) PausedSince(m *Machine, since int64) bool {
	at, ok := w.unpaused[m.Index]
	return (ok && at >= since) || (m.Daemon != nil && m.Daemon.Paused)
}
