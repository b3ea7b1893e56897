package world

import (
	"bytes"
	"slices"
	"time"

	"github.com/blixard/blixard/core"
	"github.com/blixard/blixard/core/cluster"
	logv1 "github.com/blixard/blixard/proto/blixard/log/v1"
	"github.com/blixard/blixard/sim/world/newest"
	"github.com/blixard/blixard/vmm"
)

// Backups has the states around the loss of a cluster.
type Backups struct {
	Backup         *cluster.State // from which the cluster was restored last, or nil
	NextBackup     *cluster.State // from TakeBackup; becomes Backup at the next loss of the cluster
	Saved          newest.Records // from which Backup was written
	BeforeDisaster newest.State   // the last state of the previous generation
}

// TakeBackup saves the local state of a running server, which may be stale.
func (w *World) TakeBackup() {
	for _, m := range w.ServerMachines() {
		if m.Daemon == nil {
			continue
		}
		view := m.Daemon.Node.View()
		if view == nil || view.Meta().GetClusterId() == "" {
			continue // it has just joined
		}
		w.NextBackup = view
		w.TraceText(m, "what it has is put away")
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

// HasUnboundedGuest reports whether a guest contradicts what the operator of a restore confirms
// (docs/backup.md). Such a guest has no lease, or its lease comes from a setting that was raised after
// the backup. The guest may be yet to start.
func (w *World) HasUnboundedGuest(m *Machine) bool {
	s := w.Backup.Meta().Settings
	longest := max(s.LongLeaseMs, s.MaxVmLeaseMs)
	w.Backup.VMs("", func(vm *logv1.VM) bool { // a lease from a setting that was lowered before the backup
		longest = max(longest, vm.Placement.GetLeaseMs(), vm.Migration.GetOther().GetLeaseMs())
		return true
	})
	binds := func(b Lease) bool { return b.Class != logv1.LeaseClass_LEASE_CLASS_NONE && b.Ms <= longest }
	if d := m.Daemon; d != nil {
		pending := SortedValues(d.builds)
		for _, o := range SortedValues(d.actions) {
			pending = append(pending, o.queue...)
		}
		if slices.ContainsFunc(pending, func(a vmm.Action) bool { return a.Assignment != nil && !binds(leaseOf(a)) }) {
			return true
		}
	}
	return slices.ContainsFunc(m.Dirs.Values(), func(d *Dir) bool {
		return !binds(d.Lease) || d.nextLease != nil && !binds(*d.nextLease)
	})
}

// NextGeneration sets the state of a lost cluster aside.
func (w *World) NextGeneration() {
	if w.Generation++; w.NextBackup != nil {
		w.Backup, w.Saved, w.NextBackup = backupRoundTrip(w.NextBackup), newest.RecordsOf(w.NextBackup), nil
	}
	w.BeforeDisaster, w.Newest = w.Newest, newest.State{}
	Emit(w, ClusterLost{})
}

// CountLiveVMs counts the VMs that live, and those that may still start: a shim starts its VM some
// time after the daemon has started the shim, and needs neither a daemon nor a cluster for that.
func (w *World) CountLiveVMs() (n int) {
	for _, m := range w.Machines {
		m.Dirs.Scan(func(_ string, d *Dir) bool {
			if d.HasProcess() {
				n++
			}
			return true
		})
	}
	return n
}

// RestoreCluster starts the next generation of the cluster on a machine, from the backup.
func (w *World) RestoreCluster(m *Machine, off bool) {
	id := core.Identity{ID: m.ID, Name: m.NodeName, Address: m.Address(), Server: true, Host: m.Host, Key: m.Sender.Key}
	clear(w.admissions) // a signature is for one generation
	if id.ID == 0 {     // a wiped machine uses its original name, even if the backup has it
		m.NamesUsed, m.NodeName = m.NamesUsed+1, m.Name
		id.Name, id.Key = m.Name, m.NewKey()
	}
	Emit(w, RestoreBegun{})
	id, b, err := core.Restore(id, w.Backup, off, m.Level, m.coreTime())
	if err != nil {
		w.FailRun("a cluster can be restored", "on %s: %v", m.Name, err)
		return
	}
	w.Generation = id.Generation
	Emit(w, ClusterRestored{})
	m.startAsMember(id, b)
}

// RestartOldDaemons restarts the daemons of the earlier generation, before an operator confirms that
// their machines run no VM. A daemon with a lease could still start one. A new daemon can't,
// because it gets no assignments.
func (w *World) RestartOldDaemons() {
	for _, m := range w.Machines {
		if m.Daemon != nil && m.Generation < w.Generation {
			m.StopDaemon(true)
			m.RestartDaemon(int64(time.Second))
		}
	}
}
