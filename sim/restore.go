package sim

import (
	"bytes"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/vmm"
)

// takeBackup saves the local state of a running server, which may be stale.
func (w *World) takeBackup() {
	for _, m := range w.serverMachines() {
		if m.daemon == nil {
			continue
		}
		view := m.daemon.node.View()
		if view == nil || view.Meta().GetClusterId() == "" {
			continue // it has just joined
		}
		w.backup = backupRoundTrip(view)
		w.traceText(m, "what it has is put away")
		return
	}
}

// backupRoundTrip writes a state as a backup, and reads it back.
func backupRoundTrip(view *cluster.State) *cluster.State {
	var file bytes.Buffer
	if err := view.WriteBackup(&file, &logv1.BackupHeader{}); err != nil {
		panic("sim: a backup is not written: " + err.Error())
	}
	_, state, err := cluster.ReadBackup(&file)
	if err != nil {
		panic("sim: a backup is not read: " + err.Error())
	}
	return state
}

// hasUnboundedGuest reports whether a guest contradicts what the operator of a restore confirms
// (docs/backup.md). Such a guest has no lease, or its lease comes from a setting that was raised after
// the backup. The guest may be yet to start.
func (w *World) hasUnboundedGuest(m *Machine) bool {
	s := w.backup.Meta().Settings
	longest := max(s.LongLeaseMs, s.MaxVmLeaseMs)
	w.backup.VMs("", func(vm *logv1.VM) bool { // a lease from a setting that was lowered before the backup
		longest = max(longest, vm.Placement.GetLeaseMs(), vm.Migration.GetOther().GetLeaseMs())
		return true
	})
	binds := func(b bound) bool { return b.class != logv1.LeaseClass_LEASE_CLASS_NONE && b.ms <= longest }
	if d := m.daemon; d != nil {
		pending := sortedValues(d.builds)
		for _, o := range sortedValues(d.work) {
			pending = append(pending, o.queue...)
		}
		if slices.ContainsFunc(pending, func(a vmm.Action) bool { return a.Assignment != nil && !binds(boundBy(a)) }) {
			return true
		}
	}
	return slices.ContainsFunc(m.dirs.Values(), func(d *vmDir) bool {
		return !binds(d.bound) || d.nextBound != nil && !binds(*d.nextBound)
	})
}

// nextGeneration sets the state of a lost cluster aside.
func (w *World) nextGeneration() {
	w.generation++
	w.beforeDisaster, w.newest = w.newest, newest{}
	Emit(w, ClusterLost{})
}

// countLiveVMs counts the VMs that live, and those that may still start: a shim starts its VM some
// time after the daemon has started the shim, and needs neither a daemon nor a cluster for that.
func (w *World) countLiveVMs() (n int) {
	for _, m := range w.machines {
		m.dirs.Scan(func(_ string, d *vmDir) bool {
			if d.hasProcess() {
				n++
			}
			return true
		})
	}
	return n
}

// restoreCluster starts the next generation of the cluster on a machine, from the backup.
func (w *World) restoreCluster(m *Machine, off bool) {
	id := core.Identity{ID: m.id, Name: m.nodeName, Address: m.address(), Server: true, Host: m.Host, Key: m.sender.Key}
	clear(w.admissions) // a signature is for one generation
	if id.ID == 0 {     // a wiped machine uses its original name, even if the backup has it
		m.namesUsed, m.nodeName = m.namesUsed+1, m.Name
		id.Name, id.Key = m.Name, m.newKey()
	}
	Emit(w, RestoreBegun{})
	id, b, err := core.Restore(id, w.backup, off, m.level, m.coreTime())
	if err != nil {
		w.failRun("a cluster can be restored", "on %s: %v", m.Name, err)
		return
	}
	w.generation = id.Generation
	Emit(w, ClusterRestored{})
	m.startAsMember(id, b)
}

// restartOldDaemons restarts the daemons of the earlier generation, before an operator confirms that
// their machines run no VM. A daemon with a lease could still start one. A new daemon can't,
// because it gets no assignments.
func (w *World) restartOldDaemons() {
	for _, m := range w.machines {
		if m.daemon != nil && m.generation < w.generation {
			m.stopDaemon(true)
			m.restartDaemon(int64(time.Second))
		}
	}
}
